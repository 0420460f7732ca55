"""What programs for `sqlite3` use beyond SQL, and their redirection to a cluster."""
