CREATE TABLE topic (uuid TEXT PRIMARY KEY, extra CHECK (json_valid(extra)));
CREATE TABLE upload (id INTEGER PRIMARY KEY AUTOINCREMENT, body, topic REFERENCES topic);
CREATE VIRTUAL TABLE search USING fts5(body, content=upload, content_rowid=id);
CREATE VIRTUAL TABLE "long note" USING fts5(body);
CREATE VIRTUAL TABLE old USING fts4(body);
CREATE VIRTUAL TABLE box USING rtree(id, low, high);
CREATE TABLE boxé (a);
CREATE TRIGGER indexed_text AFTER INSERT ON upload BEGIN
    INSERT INTO search (rowid, body) VALUES (new.id, new.body);
END;
CREATE VIEW hits AS SELECT rowid AS id FROM search('tea');

INSERT INTO topic VALUES ('0b1c', '{"a": 1}');
INSERT INTO upload VALUES (3, 'tea', '0b1c'), (4, 'milk; more' || char(10) || 'tea', NULL);
UPDATE sqlite_sequence SET seq = 9;
INSERT INTO "long note" (rowid, body) VALUES (7, 'green tea');
INSERT INTO "long note" ("long note", rank) VALUES ('rank', 'bm25(2.0)');
INSERT INTO old (docid, body) VALUES (5, 'tea');
INSERT INTO box VALUES (6, 0, 5);
INSERT INTO boxé VALUES (1);
