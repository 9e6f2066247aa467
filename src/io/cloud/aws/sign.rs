//! AWS Signature Version 4, for requests without a query.

use crate::config::secret::Secret;
use data_encoding::HEXLOWER;
use ring::{digest, hmac};

#[derive(Clone, Default)]
pub(super) struct Credentials {
    pub key_id: String,
    pub secret: Secret,
    /// `None`: the key does not expire.
    pub token: Option<Secret>,
}

/// The parts of a POST request that are signed.
pub(super) struct Request<'a> {
    pub region: &'a str,
    pub service: &'a str,
    /// For example `20150830T123600Z`.
    pub time: &'a str,
    pub path: &'a str,
    /// Sorted, with names in lower case.
    pub headers: &'a [(&'a str, &'a str)],
    pub body: &'a str,
}

impl Credentials {
    /// Returns the value of the header `authorization`.
    pub(crate) fn sign(&self, Request { region, service, time, path, headers, body }: Request<'_>) -> String {
        let hash = |text: &str| HEXLOWER.encode(digest::digest(&digest::SHA256, text.as_bytes()).as_ref());
        let mac = |key: Vec<u8>, text: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
        };
        let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
        let lines: String = headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
        let canonical = format!("POST\n{path}\n\n{lines}\n{names}\n{}", hash(body));
        let scope = format!("{}/{region}/{service}/aws4_request", &time[..8]);
        let key = scope.split('/').fold(format!("AWS4{}", self.secret.expose()).into_bytes(), mac);
        let signature =
            HEXLOWER.encode(&mac(key, &format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hash(&canonical))));
        format!(
            "AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={names}, Signature={signature}",
            self.key_id
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The case `post-vanilla` of the test suite that AWS publishes.
    #[test]
    fn signature_matches_the_example_of_aws() {
        let secret = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY".into();
        let time = "20150830T123600Z";
        let headers = &[("host", "example.amazonaws.com"), ("x-amz-date", time)];
        let request = Request { region: "us-east-1", service: "service", time, path: "/", headers, body: "" };
        let header = Credentials { key_id: "AKIDEXAMPLE".into(), secret, token: None }.sign(request);
        assert!(
            header.ends_with("=5da7c1a2acd57cee7505fc6676e4e544621c30862966e37dddb68e92efbe5d6b"),
            "{header}"
        );
    }
}
