//! Parses the setting `api_origins`, which lists the web pages that may call the HTTP API from a browser
//! (CORS).

use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// The scheme, host and port of a web page, as browsers send them: `https://app.example:8443`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Origin(String);

impl Origin {
    /// Returns the text that the header `Origin` has for this origin.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Refuses the forms that no browser sends, because they would never match.
impl FromStr for Origin {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_plain = |part: &str| {
            let allowed = |c: char| matches!(c, 'a'..='z' | '0'..='9') || "+-._:[]".contains(c);
            !part.is_empty() && part.chars().all(allowed)
        };
        let is_valid = text.split_once("://").is_some_and(|(scheme, host)| {
            let port = host.rsplit_once(':').map(|(_, port)| port);
            let has_default_port =
                matches!((scheme, port), ("http", Some("80")) | ("https", Some("443")));
            is_plain(scheme) && is_plain(host) && !has_default_port
        });

        if !is_valid {
            // This has no quotation marks, because `toml_reader.rs` would take the rest for a secret.
            let reason = "not an origin: use the form https://app.example or http://localhost:3000, in lower \
                          case, without a final slash, a path, a wildcard or the default port";
            return Err(reason.into());
        }
        Ok(Self(text.into()))
    }
}

impl TryFrom<String> for Origin {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_has_the_form_that_browsers_send() {
        for text in ["https://app.example", "http://localhost:3000", "http://[::1]:81"] {
            assert_eq!(text.parse::<Origin>().unwrap().as_str(), text);
        }
        for text in
            ["*", "null", "a.example", "https://a/", "https://*.a", "https://A", "https://a:443"]
        {
            assert!(text.parse::<Origin>().is_err(), "{text}");
        }
    }
}
