-- An entity may have several rows in a view: the current one, and those that replace it later. `since` is the time from which a row counts.
CREATE TABLE features_since (
  view TEXT NOT NULL,
  entity TEXT NOT NULL,
  since REAL NOT NULL,
  version TEXT NOT NULL,
  expires REAL,
  json TEXT NOT NULL,
  PRIMARY KEY (view, entity, since)
) WITHOUT ROWID;
INSERT INTO features_since SELECT view, entity, 0, version, expires, json FROM features;
DROP TABLE features;
ALTER TABLE features_since RENAME TO features;
-- Finds the entity 007 by the number 7.
CREATE INDEX features_with_zeros ON features (view, ltrim(entity, '0')) WHERE substr(entity, 1, 1) = '0';
