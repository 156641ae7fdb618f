"""A hosted application with pages, tickets and bookings, and the queries that ORMs send for it."""
