"""End-to-end transaction tests, with one client and with concurrent clients."""
