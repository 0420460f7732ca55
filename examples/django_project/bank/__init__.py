"""An example banking app with accounts, transfers and an admin site."""
