-- The sources that were stored before users had to accept them, as long as they read what they read then. Nothing is ever added.
CREATE TABLE unchanged_sources (name TEXT PRIMARY KEY) WITHOUT ROWID;
INSERT INTO unchanged_sources SELECT name FROM sources;

-- At most one row, with a random id. Users record under it which sources of this fleet they have accepted.
CREATE TABLE fleet (id TEXT NOT NULL);
