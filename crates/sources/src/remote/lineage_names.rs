//! Names the tables, topics and files of a source by the conventions of OpenLineage, so that a
//! catalog knows them as those of other tools.
//!
//! See <https://openlineage.io/docs/spec/naming>.

use bonfire_client::dataset::lineage::CatalogName;
use bonfire_domain::model::password;
use itertools::Itertools;
use percent_encoding::percent_decode_str;

use super::Remote;

impl Remote {
    /// The inputs of an import. The output of a command has none.
    ///
    /// - `tables`: the full names of the tables that a database has read, if it got that far.
    /// - `variable`: looks up an environment variable.
    pub fn catalog_names(
        &self,
        tables: &[String],
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Vec<CatalogName> {
        let url = password::shown(&self.url);
        if let Some(file) = url.strip_prefix("sqlite:") {
            let table = self.table.clone().unwrap_or_else(|| "main".to_owned());
            return vec![(format!("sqlite:{file}"), table)];
        }

        let Some((scheme, rest)) = url.split_once("://") else {
            let file = ("file".to_owned(), without_pattern(&self.url));
            return (!url.is_empty()).then_some(file).into_iter().collect();
        };

        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let hosts = authority.rsplit('@').next().unwrap_or_default();
        let first_host = hosts.split(',').next().unwrap_or_default().to_lowercase();
        let server =
            |scheme: &str, port: &str| format!("{scheme}://{}", with_port(&first_host, port));
        let in_bucket = |namespace: String| {
            let key = Some(without_pattern(path)).filter(|key| !key.is_empty());
            (namespace, vec![key.unwrap_or_else(|| "/".to_owned())])
        };

        let in_database = |namespace: String, database: &str, schema: Option<&str>| {
            let names = match (tables, self.table.as_deref()) {
                ([], Some(table)) => vec![full_name(database, schema, table)],
                _ => tables.to_vec(),
            };
            (namespace, names)
        };

        let database = percent_decode_str(path).decode_utf8_lossy().into_owned();
        let (namespace, names) = match scheme.to_ascii_lowercase().as_str() {
            "postgres" | "postgresql" => {
                let given = |value: String, key: &str, name: &str| {
                    let value = self.setting(key).or(Some(value).filter(|v| !v.is_empty()));
                    value.or_else(|| variable(name))
                };
                let host = given(first_host.clone(), "host", "PGHOST");
                // The folder of a Unix socket.
                let host = host.filter(|host| !host.starts_with(['/', '%']));
                let port = given(String::new(), "port", "PGPORT");
                let host = with_port(
                    host.as_deref().unwrap_or_default(),
                    port.as_deref().unwrap_or("5432"),
                );
                let database = given(database, "dbname", "PGDATABASE").unwrap_or_default();
                in_database(format!("postgres://{host}"), &database, Some("public"))
            }
            "mysql" | "mariadb" => in_database(server("mysql", "3306"), &database, None),
            "kafka" => (server("kafka", "9092"), vec![path.to_owned()]),
            "nats" | "tls" => (server("nats", "4222"), vec![path.to_owned()]),
            "s3" | "s3a" => in_bucket(format!("s3://{hosts}")),
            "gs" => in_bucket(format!("gs://{hosts}")),
            "abfs" | "abfss" | "az" | "azure" => {
                let account = variable("AZURE_STORAGE_ACCOUNT_NAME")
                    .or_else(|| variable("AZURE_STORAGE_ACCOUNT"));
                in_bucket(match account.filter(|_| !authority.contains('@')) {
                    Some(account) => format!("abfss://{authority}@{account}.dfs.core.windows.net"),
                    None => format!("abfss://{authority}"),
                })
            }
            scheme => (format!("{scheme}://{first_host}"), vec![path.to_owned()]),
        };

        let names = names.into_iter();
        names.map(|name| (namespace.clone(), name)).collect()
    }

    /// The value of a setting after the `?` of the address.
    fn setting(&self, key: &str) -> Option<String> {
        let url = password::remove(&self.url);
        let mut settings = url::form_urlencoded::parse(url.split_once('?')?.1.as_bytes());
        let found = settings.find(|(name, _)| name == key);
        found.map(|(_, value)| value.into_owned())
    }
}

/// `HOST:PORT`, with the port that the host names, or else this one.
fn with_port(host: &str, port: &str) -> String {
    let (name, port) = match host.rsplit_once(':') {
        Some((name, given)) if given.parse::<u16>().is_ok() => (name, given),
        _ => (host, port),
    };
    format!(
        "{}:{port}",
        if name.is_empty() { "localhost" } else { name }
    )
}

/// `DATABASE.SCHEMA.TABLE`, or `DATABASE.TABLE` if the server has no schemas. `table` may already
/// have some of these parts.
fn full_name(database: &str, default_schema: Option<&str>, table: &str) -> String {
    match (table.matches('.').count(), default_schema) {
        (0, Some(schema)) => format!("{database}.{schema}.{table}"),
        (0, None) | (1, Some(_)) => format!("{database}.{table}"),
        _ => table.to_owned(),
    }
}

/// The file or folder itself, or the folder in which a pattern begins. Spark reports that folder
/// when it writes the files.
fn without_pattern(path: &str) -> String {
    let is_plain = |part: &&str| !part.contains(['*', '?', '[']);
    let mut parts = path.split('/').take_while(is_plain);
    parts.join("/").trim_end_matches('/').to_owned()
}

#[cfg(test)]
mod tests {
    use crate::remote::tests::remote;

    #[test]
    fn names_follow_the_conventions() {
        // The address and the table, then the namespace and the name.
        let cases = "
            postgresql://ann:k@DB/shop?sslmode=disable orders = postgres://db:5432 shop.public.orders
            postgres://db:6432,spare/shop sales.orders = postgres://db:6432 shop.sales.orders
            postgres://[::1]/shop orders = postgres://[::1]:5432 shop.public.orders
            postgres:///?host=db&port=7&dbname=shop orders = postgres://db:7 shop.public.orders
            postgres:///shop orders = postgres://far:5432 shop.public.orders
            mariadb://ann@db/shop orders = mysql://db:3306 shop.orders
            mysql://db:7/shop old.orders = mysql://db:7 old.orders
            kafka://ann@one,two:9093/clicks = kafka://one:9092 clicks
            s3a://bucket/sales/*.csv = s3://bucket sales
            gs://bucket/sales/ = gs://bucket sales
            abfs://lake@shop.dfs.core.windows.net/a.csv = abfss://lake@shop.dfs.core.windows.net a.csv
            /data/a.csv = file /data/a.csv
            sqlite:a.db t = sqlite:a.db t";
        let variable = |name: &str| (name == "PGHOST").then(|| "far".to_owned());
        for case in cases.trim().lines() {
            let (source, expected) = case.trim().split_once(" = ").unwrap();
            let mut words = source.split(' ');
            let source = remote(words.next().unwrap(), words.next());
            let found = source.catalog_names(&[], &variable);
            let found: Vec<String> = found.iter().map(|(a, b)| format!("{a} {b}")).collect();
            assert_eq!(found, [expected]);
        }
        assert!(remote("", None).catalog_names(&[], &variable).is_empty());
    }
}
