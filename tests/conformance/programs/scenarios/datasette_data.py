"""Create a small database of books with a full-text index."""

import sqlite3

WORDS = ["sea", "night", "garden", "river", "winter", "café", "stone"]
SCHEMA = """
CREATE TABLE author (id TEXT PRIMARY KEY, name TEXT NOT NULL UNIQUE);
CREATE TABLE book (
    id INTEGER PRIMARY KEY, author TEXT REFERENCES author (id), title TEXT, genre TEXT,
    price REAL CHECK (price >= 0), published DATE, tags TEXT DEFAULT '[]', cover BLOB
);
CREATE INDEX book_by_genre ON book (genre);
CREATE TABLE stock (book INT REFERENCES book (id), shop TEXT, copies INT, PRIMARY KEY (book, shop)) WITHOUT ROWID;
CREATE TABLE note (text TEXT);
CREATE VIEW cheap AS SELECT title, price FROM book WHERE price < 5;
CREATE VIRTUAL TABLE book_fts USING fts5(title, content="book");
CREATE TRIGGER indexed AFTER INSERT ON book BEGIN
    INSERT INTO book_fts (rowid, title) VALUES (new.id, new.title);
END;
"""

connection = sqlite3.connect("library.db")
connection.executescript(SCHEMA)
with connection:
    connection.executemany(
        "INSERT INTO author VALUES (?, ?)", [(f"a{n}", f"Zoë {n}") for n in range(5)]
    )
    books = [
        (
            f"a{n % 5}",
            f"The {WORDS[n % 7]} of the {WORDS[n % 4]}",
            ["novel", "poems", None][n % 3],
            n / 10,
            f"2024-05-{n % 9 + 1:02}",
            f'["{WORDS[n % 2]}", "{WORDS[2 + n % 3]}"]',
            bytes([0, n]),
        )
        for n in range(250)
    ]
    connection.executemany("INSERT INTO book VALUES (NULL, ?, ?, ?, ?, ?, ?, ?)", books)
    connection.execute("INSERT INTO stock SELECT id, 'north', id % 4 FROM book WHERE id < 20")
    connection.execute("INSERT INTO note VALUES ('closed on Monday'), (NULL)")
