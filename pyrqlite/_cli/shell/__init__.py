"""`pyrqlite shell`, which is also Django's `dbshell`. `pyrqlite load` shares its script runner.

shell_session       connect, and choose between arguments, a file, a pipe and the prompt
prompt              read typed statements, with line editing and a history
shell_runner        run each command for the runner in `admin/_sql_files`, and print its result
dot_commands        `.tables`, `.read` and the other commands that are not SQL
result_formats      print rows as a table, CSV or JSON
"""
