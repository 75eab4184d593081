-- Times are milliseconds since 1970. A stage is 'active' or 'deleted'.
CREATE TABLE experiments (
  id INTEGER PRIMARY KEY,
  name TEXT NOT NULL UNIQUE,
  location TEXT, -- of artifacts, where a client chose one
  stage TEXT NOT NULL,
  created INTEGER NOT NULL,
  updated INTEGER NOT NULL
);
INSERT INTO experiments VALUES (0, 'Default', NULL, 'active', 0, 0);

CREATE TABLE experiment_tags (
  owner INTEGER NOT NULL REFERENCES experiments,
  key TEXT NOT NULL,
  value TEXT NOT NULL,
  PRIMARY KEY (owner, key)
) WITHOUT ROWID;

CREATE TABLE runs (
  number INTEGER PRIMARY KEY,
  id TEXT NOT NULL UNIQUE,
  experiment INTEGER NOT NULL REFERENCES experiments,
  name TEXT NOT NULL,
  user TEXT NOT NULL,
  status TEXT NOT NULL,
  started INTEGER,
  ended INTEGER,
  stage TEXT NOT NULL
);
CREATE INDEX runs_of_experiment ON runs (experiment, started);

CREATE TABLE run_tags (
  owner INTEGER NOT NULL REFERENCES runs,
  key TEXT NOT NULL,
  value TEXT NOT NULL,
  PRIMARY KEY (owner, key)
) WITHOUT ROWID;

CREATE TABLE parameters (
  owner INTEGER NOT NULL REFERENCES runs,
  key TEXT NOT NULL,
  value TEXT NOT NULL,
  PRIMARY KEY (owner, key)
) WITHOUT ROWID;

CREATE TABLE metric_keys (
  id INTEGER PRIMARY KEY,
  name TEXT NOT NULL UNIQUE
);

-- Values that were logged, many in a row. Each has 24 bytes: time, step, and a 64-bit float, little endian.
CREATE TABLE points (
  number INTEGER PRIMARY KEY,
  run INTEGER NOT NULL REFERENCES runs,
  key INTEGER NOT NULL REFERENCES metric_keys,
  data BLOB NOT NULL
);
CREATE INDEX points_of_run ON points (run, key);

-- The value at the highest step. NULL is NaN.
CREATE TABLE metrics (
  owner INTEGER NOT NULL REFERENCES runs,
  key TEXT NOT NULL,
  value REAL,
  time INTEGER NOT NULL,
  step INTEGER NOT NULL,
  PRIMARY KEY (owner, key)
) WITHOUT ROWID;

-- Datasets that a run read, and models that it logged, as JSON.
CREATE TABLE run_links (
  run INTEGER NOT NULL REFERENCES runs,
  kind TEXT NOT NULL, -- 'input' or 'output'
  name TEXT NOT NULL,
  json TEXT NOT NULL,
  PRIMARY KEY (run, kind, name)
) WITHOUT ROWID;

-- Files by path, such as 0/RUN/artifacts/plot.png.
CREATE TABLE files (
  path TEXT PRIMARY KEY,
  digest TEXT NOT NULL,
  bytes INTEGER NOT NULL,
  time INTEGER NOT NULL
) WITHOUT ROWID;
CREATE INDEX files_by_digest ON files (digest);

CREATE TABLE logged_models (
  id TEXT PRIMARY KEY,
  experiment INTEGER NOT NULL REFERENCES experiments,
  name TEXT NOT NULL,
  run TEXT,
  kind TEXT,
  status TEXT NOT NULL,
  created INTEGER NOT NULL,
  updated INTEGER NOT NULL
) WITHOUT ROWID;

CREATE TABLE logged_model_tags (
  owner TEXT NOT NULL REFERENCES logged_models,
  key TEXT NOT NULL,
  value TEXT NOT NULL,
  PRIMARY KEY (owner, key)
) WITHOUT ROWID;

CREATE TABLE logged_model_parameters (
  owner TEXT NOT NULL REFERENCES logged_models,
  key TEXT NOT NULL,
  value TEXT NOT NULL,
  PRIMARY KEY (owner, key)
) WITHOUT ROWID;

CREATE TABLE models (
  name TEXT PRIMARY KEY,
  description TEXT NOT NULL,
  created INTEGER NOT NULL,
  updated INTEGER NOT NULL,
  versions INTEGER NOT NULL -- made so far, deleted ones included
) WITHOUT ROWID;

CREATE TABLE model_tags (
  owner TEXT NOT NULL REFERENCES models ON UPDATE CASCADE ON DELETE CASCADE,
  key TEXT NOT NULL,
  value TEXT NOT NULL,
  PRIMARY KEY (owner, key)
) WITHOUT ROWID;

CREATE TABLE versions (
  number INTEGER PRIMARY KEY,
  model TEXT NOT NULL REFERENCES models ON UPDATE CASCADE ON DELETE CASCADE,
  version INTEGER NOT NULL,
  source TEXT NOT NULL,
  run TEXT NOT NULL,
  description TEXT NOT NULL,
  stage TEXT NOT NULL,
  created INTEGER NOT NULL,
  updated INTEGER NOT NULL,
  UNIQUE (model, version)
);

CREATE TABLE version_tags (
  owner INTEGER NOT NULL REFERENCES versions ON DELETE CASCADE,
  key TEXT NOT NULL,
  value TEXT NOT NULL,
  PRIMARY KEY (owner, key)
) WITHOUT ROWID;

CREATE TABLE aliases (
  model TEXT NOT NULL REFERENCES models ON UPDATE CASCADE ON DELETE CASCADE,
  alias TEXT NOT NULL,
  version INTEGER NOT NULL,
  PRIMARY KEY (model, alias)
) WITHOUT ROWID;

-- The versions to which an alias has pointed, and since when. Without a version, it was removed.
CREATE TABLE alias_history (
  number INTEGER PRIMARY KEY,
  model TEXT NOT NULL REFERENCES models ON UPDATE CASCADE ON DELETE CASCADE,
  alias TEXT NOT NULL,
  version INTEGER,
  time INTEGER NOT NULL,
  user TEXT NOT NULL
);

-- The newest rollout of each model.
CREATE TABLE rollouts (
  model TEXT PRIMARY KEY REFERENCES models ON UPDATE CASCADE ON DELETE CASCADE,
  json TEXT NOT NULL
) WITHOUT ROWID;
