"""What `pyrqlite.sqlite3` is made of: a layer on top of the driver, which no module below it imports."""
