-- The newest row of each entity in each feature view, as JSON, and the time after which it is too old.
CREATE TABLE features (
  view TEXT NOT NULL,
  entity TEXT NOT NULL,
  version TEXT NOT NULL,
  expires REAL,
  json TEXT NOT NULL,
  PRIMARY KEY (view, entity)
) WITHOUT ROWID;
