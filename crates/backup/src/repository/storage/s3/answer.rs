//! Parses S3 responses: listings and errors.

use ureq::http::{HeaderMap, StatusCode};

/// A listing, accumulated from its pages.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct List {
    pub(super) objects: Vec<(String, u64)>,
    pub(super) folders: Vec<String>,
    /// Where the next page begins, if there is one.
    pub(super) next: Option<String>,
}

/// An S3 error response.
#[derive(Debug)]
pub(super) struct Refusal {
    status: StatusCode,
    code: String,
    message: String,
    /// Where the bucket is, if that is the problem.
    region: Option<String>,
    /// The time of the storage.
    date: Option<String>,
}

impl List {
    /// Adds a page, stripping `prefix` from all names. Returns false if the page is malformed.
    pub(super) fn add(&mut self, page: &str, prefix: &str) -> bool {
        let Some(page) = first(page, "ListBucketResult") else { return false };
        let name = |text| text_of(text).strip_prefix(prefix).map(str::to_owned);
        for object in all(page, "Contents") {
            let size = first(object, "Size").and_then(|size| size.trim().parse().ok());
            let Some((key, size)) = first(object, "Key").zip(size) else { return false };
            self.objects.extend(name(key).map(|name| (name, size)));
        }
        for folder in all(page, "CommonPrefixes") {
            let name = first(folder, "Prefix").and_then(name);
            self.folders.extend(name.map(|name| name.trim_end_matches('/').to_owned()));
        }
        if first(page, "IsTruncated") == Some("true") {
            self.next = first(page, "NextContinuationToken").map(text_of);
            // Without a token, a truncated listing would look complete.
            return self.next.is_some();
        }
        true
    }
}

impl Refusal {
    pub(super) fn new(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Self {
        let body = String::from_utf8_lossy(body);
        let header = |name| Some(headers.get(name)?.to_str().ok()?.to_owned());
        let part = |name| first(&body, name).map(text_of);
        Self {
            status,
            code: part("Code").unwrap_or_default(),
            message: part("Message").unwrap_or_default(),
            region: header("x-amz-bucket-region").or_else(|| part("Region")),
            date: header("date"),
        }
    }

    /// There is no such object.
    pub(super) fn is_missing(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && matches!(&self.code[..], "NoSuchKey" | "")
    }

    /// The session token has expired or is invalid.
    pub(super) fn is_expired(&self) -> bool {
        matches!(&self.code[..], "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired")
    }

    /// Newer credentials might be accepted.
    pub(super) fn rejects_credentials(&self) -> bool {
        self.is_expired() || self.code == "InvalidAccessKeyId"
    }

    /// A conditional write found that the object exists.
    pub(super) fn is_precondition_failed(&self) -> bool {
        self.status == StatusCode::PRECONDITION_FAILED
    }

    /// The storage may not know a header of the request.
    pub(super) fn is_unsupported(&self) -> bool {
        matches!(self.status, StatusCode::NOT_IMPLEMENTED | StatusCode::BAD_REQUEST)
    }

    pub(super) fn is_transient(&self) -> bool {
        self.status.is_server_error() && self.status != StatusCode::NOT_IMPLEMENTED
            || matches!(self.status.as_u16(), 408 | 425 | 429)
            || matches!(
                &self.code[..],
                "RequestTimeout" | "SlowDown" | "InternalError" | "OperationAborted"
                    | "ConditionalRequestConflict"
                    // A body that did not arrive as it was sent.
                    | "BadDigest" | "IncompleteBody" | "XAmzContentSHA256Mismatch"
            )
    }

    /// Describes the error and its remedy for the operator.
    pub(super) fn explain(&self, bucket: &str, region: &str) -> String {
        let Self { status, code, message, .. } = self;
        match &code[..] {
            "NoSuchBucket" => format!("there is no bucket {bucket}"),
            "AccessDenied" | "AllAccessDisabled" => {
                format!("access denied: the access key lacks permission ({message})")
            }
            "InvalidAccessKeyId" => "unknown access key".into(),
            "SignatureDoesNotMatch" => "the secret key does not belong to the access key".into(),
            _ if self.is_expired() => {
                "the session token has expired, and its source has no newer one".into()
            }
            "RequestTimeTooSkewed" => {
                let date = self.date.as_deref().unwrap_or("different");
                format!("the clock of this machine is wrong: the server's time is {date}")
            }
            "PermanentRedirect"
            | "AuthorizationHeaderMalformed"
            | "TemporaryRedirect"
            | "IllegalLocationConstraintException" => match &self.region {
                Some(other) if other != region => {
                    format!("the bucket is in the region {other}: set AWS_REGION={other}")
                }
                _ => format!("{status} {code}: {message}"),
            },
            "" if *status == StatusCode::FORBIDDEN => "access denied".into(),
            "" => match &self.region {
                Some(other) if other != region && status.is_redirection() => {
                    format!("the bucket is in the region {other}: set AWS_REGION={other}")
                }
                _ => format!("the storage answers {status}"),
            },
            code => format!("{status} {code}: {message}"),
        }
    }
}

/// The text of the first element of a name.
pub(super) fn element(xml: &str, name: &str) -> Option<String> {
    first(xml, name).map(text_of)
}

/// Returns the raw content of the first `name` element. S3 never nests elements of one name.
fn first<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    all(text, name).next()
}

fn all<'a>(text: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    let (open, close) = (format!("<{name}"), format!("</{name}>"));
    let mut rest = text;
    std::iter::from_fn(move || {
        loop {
            let (_, after) = rest.split_once(&open)?;
            rest = after;
            // Longer names begin alike, and attributes may follow.
            if after.starts_with(['>', ' ', '\n', '\r', '\t']) {
                let (_, inner) = after.split_once('>')?;
                let (inner, after) = inner.split_once(&close)?;
                rest = after;
                return Some(inner);
            }
        }
    })
}

fn text_of(escaped: &str) -> String {
    let mut text = String::new();
    let mut rest = escaped;
    while let Some((before, after)) = rest.split_once('&') {
        text += before;
        let Some((entity, after)) = after.split_once(';') else { return text + "&" + after };
        let character = match entity {
            "amp" => Some('&'),
            "lt" => Some('<'),
            "gt" => Some('>'),
            "quot" => Some('"'),
            "apos" => Some('\''),
            other => other.strip_prefix('#').and_then(|number| {
                let hex = number.strip_prefix('x').map(|hex| u32::from_str_radix(hex, 16));
                char::from_u32(hex.unwrap_or_else(|| number.parse()).ok()?)
            }),
        };
        text.extend(character);
        rest = after;
    }
    text + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_read_page_by_page() {
        let mut list = List::default();
        let page = "<?xml version=\"1.0\"?>\n<ListBucketResult xmlns=\"http://s3\"><Name>b</Name>\
                    <IsTruncated>true</IsTruncated><NextContinuationToken>a&amp;b&#34;\
                    </NextContinuationToken><Contents><Key>p&amp;q/one</Key><Size>12</Size>\
                    </Contents><Contents><Key>p&amp;q/two</Key><Size>0</Size></Contents>\
                    </ListBucketResult>";
        assert!(list.add(page, "p&q/"));
        assert_eq!(list.objects, [("one".to_owned(), 12), ("two".to_owned(), 0)]);
        assert_eq!(list.next.take().unwrap(), "a&b\"");
        let page = "<ListBucketResult><Prefix>p&amp;q/</Prefix><IsTruncated>false</IsTruncated>\
                    <CommonPrefixes><Prefix>p&amp;q/three/</Prefix></CommonPrefixes>\
                    </ListBucketResult>";
        assert!(list.add(page, "p&q/"));
        assert_eq!((list.folders, list.next), (vec!["three".to_owned()], None));
        assert!(!List::default().add("<html><body>Welcome</body></html>", ""));
        assert!(!List::default().add("<ListBucketResult><IsTruncated>true</IsTruncated>", ""));
    }

    #[test]
    fn refusals_say_what_to_do() {
        let said = |status, code: &str| {
            let body = format!("<Error><Code>{code}</Code><Message>m</Message></Error>");
            let mut headers = HeaderMap::new();
            headers.insert("x-amz-bucket-region", "eu-west-1".parse().unwrap());
            headers.insert("date", "Thu, 24 Dec 2026 20:00:00 GMT".parse().unwrap());
            let status = StatusCode::from_u16(status).unwrap();
            let refusal = Refusal::new(status, &headers, body.as_bytes());
            assert!(!refusal.is_transient());
            refusal.explain("shop", "us-east-1")
        };
        for (status, code, text) in [
            (404, "NoSuchBucket", "there is no bucket shop"),
            (403, "AccessDenied", "access denied: the access key lacks permission"),
            (403, "RequestTimeTooSkewed", "is wrong: the server's time is Thu, 24 Dec"),
            (301, "PermanentRedirect", "set AWS_REGION=eu-west-1"),
            (301, "", "set AWS_REGION=eu-west-1"),
            (403, "SignatureDoesNotMatch", "the secret key does not belong"),
            (400, "EntityTooLarge", "400 Bad Request EntityTooLarge: m"),
        ] {
            let said = said(status, code);
            assert!(said.contains(text), "{code}: {said}");
        }
    }
}
