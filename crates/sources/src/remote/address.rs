//! Finds the user, the password and a name in the address of a source.

use std::path::Path;

use bonfire_domain::model::password;

use super::Remote;

#[cfg(any(feature = "kafka", feature = "nats"))]
use percent_encoding::percent_decode_str;

/// The variable with the password for the user in an address of NATS.
pub(super) const NATS_PASSWORD: &str = "NATS_PASSWORD";

/// The hint if a server does not answer, or its name is unknown.
#[cfg(any(feature = "databases", feature = "kafka", feature = "nats"))]
pub(super) const CHECK_HOST: &str = "check the host and the port, and whether a firewall blocks them; proxies are used only for HTTP";

/// Prepares an address that the user has written, so that its secrets are recognised wherever it is
/// shown or stored.
pub(super) fn escape_secrets(url: &str) -> String {
    match bonfire_web::variable(NATS_PASSWORD) {
        Some(_) => password::escape(url),
        None => password::escape(&mark_token(url)),
    }
}

/// In NATS, a user without a password is a token. This makes it the password of an empty user.
fn mark_token(url: &str) -> String {
    match url.split_once("://") {
        Some((scheme, rest)) if password::has_tokens(scheme) => {
            let login = rest
                .split('?')
                .next()
                .and_then(|text| text.rsplit_once('@'));
            if login.is_some_and(|(user, _)| !user.contains(':')) {
                format!("{scheme}://:{rest}")
            } else {
                url.to_owned()
            }
        }
        _ => url.to_owned(),
    }
}

impl Remote {
    /// User and password in the address, if there are any.
    #[cfg(any(feature = "kafka", feature = "nats"))]
    pub(super) fn user(&self) -> Option<(String, Option<String>)> {
        let (_, rest) = self.url.split_once("://")?;
        let (user, _) = rest.split('/').next()?.rsplit_once('@')?;
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        Some(match user.split_once(':') {
            Some((user, password)) => (decode(user), Some(decode(password))),
            None => (decode(user), None),
        })
    }

    /// The address without secrets, and the table.
    pub fn display_name(&self) -> String {
        if let Some(program) = self.command.first().filter(|_| self.url.is_empty()) {
            return format!("the output of {}", bonfire_client::text::visible(program));
        }
        let url = password::shown(&self.url);
        match &self.table {
            Some(table) => format!("{url} {table}"),
            None => url,
        }
    }

    /// The address without its password, for storing it. The next update gets the password from the
    /// environment.
    pub fn without_password(&self) -> Remote {
        Remote {
            url: password::remove(&self.url),
            ..self.clone()
        }
    }

    /// A name for the dataset, from the table (without its schema) or the last part of the path.
    pub fn name(&self) -> Option<String> {
        let url = password::shown(&self.url);
        let path = url.split_once("://").map_or(url.as_str(), |(_, rest)| rest);
        let mut parts = path.split('/').filter(|part| !part.is_empty());
        // For a pattern, the name of its folder is used.
        let last = parts.rfind(|part| !part.contains(['*', '?']));
        let table = self.table.as_deref();
        let text = table.and_then(|t| t.rsplit('.').next()).or(last)?;
        bonfire_client::dataset::name::dataset_name(Path::new(text))
    }
}

#[cfg(test)]
mod tests {
    use crate::remote::tests::remote;

    #[test]
    fn tokens_of_nats_are_neither_shown_nor_stored() {
        let url = super::mark_token("nats://se/cret@mq:4222/ORDERS?subject=a@b");
        let found = remote(&url, None);
        assert_eq!(found.display_name(), "nats://mq:4222/ORDERS");
        let stored = found.without_password().url;
        assert_eq!(stored, "nats://mq:4222/ORDERS?subject=a@b");
        for url in [stored.as_str(), "nats://ann:k@mq/A", "kafka://ann@mq/A"] {
            assert_eq!(super::mark_token(url), url);
        }
    }

    #[test]
    fn passwords_are_not_shown() {
        let display_name = |url: &str| remote(url, None).display_name();
        assert_eq!(
            display_name("postgres://ann:secret@db:5432/shop"),
            "postgres://ann@db:5432/shop"
        );
        assert_eq!(
            display_name("https://host/a.csv?key=secret"),
            "https://host/a.csv"
        );
        assert_eq!(
            display_name("postgres://ann:se@cret@db/shop"),
            "postgres://ann@db/shop"
        );
        assert_eq!(
            display_name("postgres://ann:se/cret@db/shop"),
            "postgres://ann@db/shop"
        );
        assert_eq!(display_name("sqlite:shop.db"), "sqlite:shop.db");
        let stored = |url: &str| remote(url, None).without_password().url;
        assert_eq!(
            stored("postgres://ann:secret@db/shop?sslmode=disable"),
            "postgres://ann@db/shop?sslmode=disable"
        );
        assert_eq!(
            stored("postgres://db/shop?user=ann&password=secret"),
            "postgres://db/shop?user=ann"
        );
    }

    #[test]
    fn names_come_from_tables_and_paths() {
        let name = |url: &str, table| remote(url, table).name();
        assert_eq!(
            name("postgres://db/shop", Some("orders")).as_deref(),
            Some("orders")
        );
        assert_eq!(
            name("postgres://db/shop", Some("sales.orders")).as_deref(),
            Some("orders")
        );
        assert_eq!(
            name("https://host/data/iris.csv?x=1", None).as_deref(),
            Some("iris")
        );
        assert_eq!(
            name("s3://bucket/sales/*.parquet", None).as_deref(),
            Some("sales")
        );
    }
}
