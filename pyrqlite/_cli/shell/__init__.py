"""`pyrqlite shell`, which is also Django's `dbshell`. `pyrqlite load` shares its script runner.

shell_session       connect, and choose between arguments, a file, a pipe and the prompt
prompt              read typed statements, with line editing and a history
pipe_input          read a pipe ahead, without making its writer wait for results
script_runner       run a script, and say what it has applied when it stops
unsupported_steps   refuse a script before it runs, if the driver would stop halfway
dot_commands        `.tables`, `.read` and the other commands that are not SQL
result_formats      print rows as a table, CSV or JSON
"""
