"""Bank transfers under gunicorn, while one fault follows the other."""
