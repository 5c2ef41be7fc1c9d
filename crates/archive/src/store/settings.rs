//! Collects and checks the settings of a bucket. The library panics on a value that does not fit into a URL or a header.

use std::collections::BTreeMap;
use std::str::FromStr;

use url::Url;

/// Values by the library's main name for each setting.
pub(super) type Settings = BTreeMap<String, String>;

const ENDPOINTS: [&str; 8] = [
    "aws_endpoint",
    "aws_endpoint_url_s3",
    "aws_endpoint_url_sts",
    "aws_metadata_endpoint",
    "azure_storage_endpoint",
    "azure_storage_authority_host",
    "azure_msi_endpoint",
    "google_base_url",
];
/// These become part of a host's name.
const NAMES: [&str; 3] = ["aws_region", "aws_default_region", "azure_storage_account_name"];
/// These may have several lines.
const DOCUMENTS: [&str; 2] = ["google_service_account_key", "proxy_ca_certificate"];

/// Returns the environment's settings that begin with `prefix`, overridden by those of the file. An error quotes no value.
pub(super) fn collect<Key: FromStr + AsRef<str>>(prefix: &str, file: &str) -> Result<Settings, String> {
    let main_name = |name: &str| Some(name.to_ascii_lowercase().parse::<Key>().ok()?.as_ref().to_owned());
    let mut settings: Settings = std::env::vars_os()
        .filter_map(|(name, value)| {
            let name = name.to_str().filter(|name| name.starts_with(prefix))?;
            Some((main_name(name)?, value.to_str()?.trim().to_owned()))
        })
        .collect();
    for (name, value) in input::parse_credentials(file).map_err(|error| error.to_string())? {
        let unknown = || format!("unknown setting {}", name.to_ascii_uppercase());
        settings.insert(main_name(&name).ok_or_else(unknown)?, value);
    }
    let allows_http = settings
        .get("allow_http")
        .is_some_and(|value| ["1", "true", "on", "yes", "y"].contains(&value.to_ascii_lowercase().as_str()));
    for (name, value) in &mut settings {
        if ENDPOINTS.contains(&name.as_str()) && !value.contains("://") {
            value.insert_str(0, if allows_http { "http://" } else { "https://" });
        }
        check(name, value)
            .map_err(|expected| format!("{}: expected {expected}", name.to_ascii_uppercase()))?;
    }
    if prefix == "AWS_" && is_amazon(&settings) {
        // A bucket with Object Lock requires a checksum. Other stores may not know the header.
        settings
            .entry("aws_checksum_algorithm".into())
            .or_insert("sha256".into());
    }
    Ok(settings)
}

fn check(name: &str, value: &str) -> Result<(), &'static str> {
    let has_only = |signs: &str| {
        value
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || signs.contains(c))
    };
    let is_http = || Url::parse(value).is_ok_and(|url| ["http", "https"].contains(&url.scheme()));
    if ENDPOINTS.contains(&name) && !(has_only("-._~:/[]@%+=") && is_http() && !value.contains(":///")) {
        return Err("a URL such as https://HOST:PORT");
    }
    if NAMES.contains(&name) && !has_only("-._") {
        return Err("only letters, digits and hyphens");
    }
    if !DOCUMENTS.contains(&name) && value.contains(char::is_control) {
        return Err("one line without control characters");
    }
    Ok(())
}

fn is_amazon(settings: &Settings) -> bool {
    let endpoint = settings
        .get("aws_endpoint_url_s3")
        .or(settings.get("aws_endpoint"));
    endpoint.is_none_or(|endpoint| {
        Url::parse(endpoint)
            .is_ok_and(|url| url.domain().is_some_and(|host| host.ends_with(".amazonaws.com")))
    })
}

#[cfg(test)]
mod tests {
    use object_store::aws::AmazonS3ConfigKey;
    use object_store::azure::AzureConfigKey;
    use object_store::gcp::GoogleConfigKey;

    use super::*;

    #[test]
    fn the_checked_names_are_the_main_names_of_the_library() {
        fn is_main<Key: FromStr + AsRef<str>>(name: &str) -> bool {
            name.parse::<Key>().is_ok_and(|key| key.as_ref() == name)
        }
        for name in [
            &ENDPOINTS[..],
            &NAMES,
            &DOCUMENTS,
            &["allow_http", "aws_checksum_algorithm"],
        ]
        .concat()
        {
            assert!(
                is_main::<AmazonS3ConfigKey>(name)
                    || is_main::<AzureConfigKey>(name)
                    || is_main::<GoogleConfigKey>(name),
                "{name}"
            );
        }
    }

    #[test]
    fn an_endpoint_has_tls_by_default_and_only_amazon_gets_a_checksum() {
        for (host, has_checksum) in [("s3.amazonaws.com", true), ("localhost:9000", false)] {
            let file = format!("AWS_ENDPOINT_URL_S3={host}\nAWS_ALLOW_HTTP=false");
            let settings = collect::<AmazonS3ConfigKey>("AWS_", &file).unwrap();
            assert_eq!(settings["aws_endpoint_url_s3"], format!("https://{host}"));
            assert_eq!(settings.contains_key("aws_checksum_algorithm"), has_checksum);
        }
    }
}
