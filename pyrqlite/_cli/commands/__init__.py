"""One module per subcommand or group of related subcommands."""
