"""`pyrqlite shell`, which is also Django's `dbshell`. `pyrqlite load` shares its script runner.

shell_session       connect, and choose between arguments, a file, a pipe and the prompt
prompt              read typed statements
line_editing        the history and completion
shell_runner        run each command for the runner in `admin/_sql_files`, and print its result
dot_commands        `.tables`, `.read` and the other commands that are not SQL
csv_reader          split a CSV file into columns
csv_values          convert their fields to the values of a table's columns
csv_import          `.import`: match a file to a table, and store its rows
result_formats      print rows as a table, CSV, JSON or another format
shell_messages      reword the driver's errors and warnings
"""
