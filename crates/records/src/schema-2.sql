-- The columns in the training data of each monitored version, as JSON.
CREATE TABLE watched (
  model TEXT NOT NULL REFERENCES models ON UPDATE CASCADE ON DELETE CASCADE,
  version INTEGER NOT NULL,
  json TEXT NOT NULL,
  PRIMARY KEY (model, version)
) WITHOUT ROWID;

-- What the servers of a version have counted, in intervals of ten minutes, as JSON.
CREATE TABLE spans (
  model TEXT NOT NULL REFERENCES models ON UPDATE CASCADE ON DELETE CASCADE,
  version INTEGER NOT NULL,
  time INTEGER NOT NULL,
  json TEXT NOT NULL,
  PRIMARY KEY (model, version, time)
) WITHOUT ROWID;

CREATE TABLE deployments (
  name TEXT PRIMARY KEY,
  json TEXT NOT NULL
) WITHOUT ROWID;

-- The sources of datasets that were not imported from files, and feature views, as JSON.
CREATE TABLE sources (
  name TEXT PRIMARY KEY,
  json TEXT NOT NULL
) WITHOUT ROWID;
