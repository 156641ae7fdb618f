"""What catalog tables and information functions ask of a session."""
