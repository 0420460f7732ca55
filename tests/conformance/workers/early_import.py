"""A gunicorn configuration that imports the driver before the gevent worker patches anything."""

from pyrqlite import connect as connect
