//! The gateways' address, and the URIs that lead to it.

use std::str::FromStr;

use agent::messages::APP;
use api::DatabaseName;
use url::{Host, Url};

use crate::record::Record;

#[derive(Clone, Debug)]
pub struct Endpoint {
    /// Without the brackets of an IPv6 address.
    pub host: String,
    base: Url,
}

impl FromStr for Endpoint {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Endpoint, &'static str> {
        let parse = || {
            let (host, port) = text.trim().rsplit_once(':')?;
            let (host, port) = (Host::parse(host).ok()?, port.parse::<u16>().ok()?);
            Some(Endpoint {
                base: Url::parse(&format!("postgresql://{host}:{port}?sslmode=require")).ok()?,
                host: host.to_string().replace(['[', ']'], ""),
            })
        };
        parse().ok_or("expected host:port")
    }
}

impl Endpoint {
    pub(super) fn uri(
        &self,
        record: &Record,
        has_app_role: bool,
        suffix: &str,
        password: Option<&str>,
    ) -> String {
        let (role, database) = match record.password_generation {
            0 if !has_app_role => (record.superuser.replace('%', "%25"), "postgres"),
            _ => (APP.to_owned(), APP),
        };
        self.uri_of(&record.name, &role, database, suffix, password)
    }

    pub(super) fn uri_of(
        &self,
        name: &DatabaseName,
        role: &str,
        database: &str,
        suffix: &str,
        password: Option<&str>,
    ) -> String {
        let mut uri = self.base.clone();
        uri.set_path(database);
        uri.set_username(&format!("{role}.{name}{suffix}"))
            .and_then(|()| uri.set_password(password))
            .expect("the URI has a host");
        uri.into()
    }
}
