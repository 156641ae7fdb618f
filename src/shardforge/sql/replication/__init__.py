"""Sends the changes of publications through slots, as PostgreSQL's logical replication does.

commands    the commands of a replication connection
functions   the SQL functions that read a slot and that emit messages
options     what a consumer asks of pgoutput
slots       a session's use of slots, and the limit on how far they may fall behind
sender      one stream: keepalives, and the consumer's confirmations
decoder     a change feed over the published tables and the catalog, as whole transactions
order       the order of the changes within a transaction
tables      the messages for the rows of one table
pgoutput    the messages as bytes, for both directions
"""
