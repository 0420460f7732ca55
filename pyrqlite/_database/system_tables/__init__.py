"""The driver's tables and triggers on the server, and the SQL for them."""
