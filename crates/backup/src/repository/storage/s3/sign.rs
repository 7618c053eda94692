//! Signs requests as specified in "Authenticating Requests (AWS Signature Version 4)" in the S3 API
//! reference.

use super::credentials::Credentials;
use crate::repository::names::civil;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_base::hex::hex;
use ring::{digest, hmac};
use std::fmt::Write as _;

/// The credentials and region to sign with.
pub(super) struct Signer<'a> {
    pub(super) credentials: Credentials,
    pub(super) region: &'a str,
}

impl Signer<'_> {
    /// Returns the signed headers of a request. `path` and `query` are percent-encoded.
    pub(super) fn sign(
        &self,
        now_seconds: u64,
        method: &str,
        host: &str,
        path: &str,
        query: &str,
        body: &[u8],
    ) -> Vec<(&'static str, String)> {
        let (year, month, day, [hour, minute, second]) = civil(now_seconds * 1000);
        let date = format!("{year:04}{month:02}{day:02}");
        let time = format!("{date}T{hour:02}{minute:02}{second:02}Z");
        let Credentials { id, secret, token, .. } = &self.credentials;
        let (mut headers, body_hash) = (Vec::new(), sha256(body));
        if method == "PUT" {
            // Object Lock requires a checksum, and this is the one that all providers know.
            headers.push(("content-md5", BASE64_STANDARD.encode(md5::compute(body).0)));
        }
        headers.extend([
            ("host", host.to_owned()),
            ("x-amz-content-sha256", body_hash.clone()),
            ("x-amz-date", time.clone()),
        ]);
        headers.extend(token.clone().map(|token| ("x-amz-security-token", token)));
        let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
        let mut request = format!("{method}\n{path}\n{query}\n");
        for (name, value) in &headers {
            writeln!(request, "{name}:{value}").expect("writing to a String cannot fail");
        }
        write!(request, "\n{names}\n{body_hash}").expect("writing to a String cannot fail");
        let scope = format!("{date}/{}/s3/aws4_request", self.region);
        let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(request.as_bytes()));
        let first = format!("AWS4{secret}").into_bytes();
        let key = [&date, self.region, "s3", "aws4_request"]
            .into_iter()
            .fold(first, |key, part| hmac(&key, part.as_bytes()));
        let signature = hex(&hmac(&key, text.as_bytes()));
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={id}/{scope},SignedHeaders={names},Signature={signature}"
        );
        headers.push(("authorization", authorization));
        headers
    }
}

/// Builds the canonical query string.
pub(super) fn query(parts: &[(&str, &str)]) -> String {
    let mut parts: Vec<_> = parts
        .iter()
        .map(|(name, value)| format!("{}={}", escape(name, false), escape(value, false)))
        .collect();
    parts.sort_unstable();
    parts.join("&")
}

/// Percent-encodes `text`, keeping slashes in a path.
pub(super) fn escape(text: &str, is_path: bool) -> String {
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => {
                escaped.push(char::from(byte));
            }
            b'/' if is_path => escaped.push('/'),
            byte => write!(escaped, "%{byte:02X}").expect("writing to a String cannot fail"),
        }
    }
    escaped
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

fn hmac(key: &[u8], bytes: &[u8]) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), bytes).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signatures_are_those_of_the_reference() {
        let credentials = Credentials {
            id: "AKIAIOSFODNN7EXAMPLE".into(),
            secret: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".into(),
            token: None,
            expires: None,
        };
        let signer = Signer { credentials, region: "us-east-1" };
        let host = "examplebucket.s3.amazonaws.com";
        // "GET Bucket (List Objects)", of 24 May 2013.
        let query = query(&[("prefix", "J"), ("max-keys", "2")]);
        let headers = signer.sign(1_369_353_600, "GET", host, "/", &query, b"");
        let (_, authorization) = headers.last().unwrap();
        let signature = "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7";
        assert!(authorization.ends_with(signature), "{authorization}");
    }

    #[test]
    fn names_are_escaped_as_they_are_signed() {
        assert_eq!(escape("/a b/é+~", true), "/a%20b/%C3%A9%2B~");
        assert_eq!(query(&[("prefix", "a/"), ("list-type", "2")]), "list-type=2&prefix=a%2F");
    }
}
