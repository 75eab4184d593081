//! Removes the rows that a change stream has deleted.

use bonfire_client::Error;
use bonfire_client::dataset::{files, import};
use bonfire_data::{
    Cell, DataError, ImportOptions, RowIndices, TableWriter, combine, replaced_rows,
};
use bonfire_domain::Digest;
use bonfire_domain::dataset::DatasetManifest;

use super::ingestion::Ingestion;

impl Ingestion<'_> {
    /// A version without the rows that have one of these keys. It may have no rows.
    ///
    /// - `keys`: each with a value for each column of the source's key.
    ///
    /// # Errors
    /// Files cannot be read or written.
    pub fn without_deleted(
        &self,
        rows: DatasetManifest,
        keys: &[Vec<String>],
    ) -> Result<DatasetManifest, Error> {
        if keys.is_empty() || rows.rows == 0 {
            return Ok(rows);
        }
        let Some(deleted) = self.import_keys(&rows, keys)? else {
            return Ok(rows);
        };
        let blob = |digest: &Digest| files::path(self.folder, digest);
        let deleted: RowIndices = replaced_rows(&rows, &deleted, &self.source.key, &blob)?;
        Ok(match deleted.len() as u64 {
            0 => rows,
            count if count == rows.rows => import::without_rows(&rows),
            _ => combine(&[(&rows, &deleted)], &blob, self.folder)?,
        })
    }

    /// Reads keys in the same way as the columns of a version, so that they can be compared. `None`
    /// if none fits these columns.
    fn import_keys(
        &self,
        rows: &DatasetManifest,
        keys: &[Vec<String>],
    ) -> Result<Option<DatasetManifest>, Error> {
        let mut options = ImportOptions {
            reading: self.source.reading.clone(),
            unreadable_max: Some(1.0),
            ..ImportOptions::default()
        };
        options.read_as_in(rows);
        let mut table = Vec::new();
        for column in &rows.columns {
            if let Some(at) = self.source.key.iter().position(|name| *name == column.name) {
                let cells = keys.iter().map(|key| Cell::Text(key[at].clone()));
                table.push((column.name.clone(), cells.collect()));
                options.types.insert(column.name.clone(), column.kind);
            }
        }
        let path = self.folder.join("deleted.jsonl");
        let mut file = TableWriter::create(&path)?;
        file.write(&table)?;
        file.finish()?;
        match bonfire_data::import(&path, &options, self.folder, &mut |_| true) {
            Ok((keys, ..)) => Ok(Some(keys)),
            Err(DataError::Unreadable { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}
