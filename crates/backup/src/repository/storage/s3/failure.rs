//! Why a request has failed, whether to repeat it, and what the operator can do.

use serde::Deserialize;
use std::error::Error;
use std::io::ErrorKind;
use ureq::http::{Response, StatusCode};

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// A transport error before or during the response.
    #[error("{}", broken(.url, .error))]
    Broken { url: String, error: ureq::Error },
    #[error("the storage answers {} {}", .0.status, .0.code)]
    Refused(Box<Refusal>),
    #[error("the response is not a bucket listing: check that AWS_ENDPOINT_URL is an S3 endpoint")]
    NoListing,
    #[error("no credentials: {url} answers {} {}", .refusal.status, .refusal.message)]
    NotIssued { url: String, refusal: Box<Refusal> },
    #[error("no credentials: {0}")]
    NoCredentials(String),
}

/// An error response.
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

/// A response body, by its root element.
#[derive(Deserialize)]
#[serde(rename_all_fields = "PascalCase")]
enum Document {
    Error(Details),
    /// An error of the Security Token Service.
    ErrorResponse {
        error: Details,
    },
    ListBucketResult {
        #[serde(default)]
        is_truncated: bool,
        next_continuation_token: Option<String>,
    },
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Details {
    code: String,
    message: String,
    region: Option<String>,
}

/// Judges a response whose body is not an object.
pub(super) fn check(response: &Response<Vec<u8>>, is_listing: bool) -> Result<(), Failure> {
    let status = response.status();
    let details = match quick_xml::de::from_reader(&response.body()[..]) {
        // A storage that sends its status early reports a later failure in the body.
        Ok(Document::Error(error) | Document::ErrorResponse { error }) => error,
        _ if !status.is_success() => Details::default(),
        // Without a token, a truncated listing would look complete.
        Ok(Document::ListBucketResult { is_truncated, next_continuation_token: token })
            if !is_truncated || token.as_ref().is_some_and(|it| !it.is_empty()) =>
        {
            return Ok(());
        }
        _ => return if is_listing { Err(Failure::NoListing) } else { Ok(()) },
    };
    let header = |name| Some(response.headers().get(name)?.to_str().ok()?.to_owned());
    let Details { code, message, region } = details;
    let (region, date) = (header("x-amz-bucket-region").or(region), header("date"));
    Err(Failure::Refused(Box::new(Refusal { status, code, message, region, date })))
}

impl Failure {
    /// Finds the failure that the library has wrapped.
    pub(super) fn behind(error: &object_store::Error) -> Option<&Self> {
        let outermost: &(dyn Error + 'static) = error;
        std::iter::successors(Some(outermost), |&it| it.source()).find_map(|it| it.downcast_ref())
    }

    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Broken { error: ureq::Error::Io(error), .. } => !is_tls(error),
            Self::Broken { error, .. } => matches!(
                error,
                ureq::Error::Timeout(_)
                    | ureq::Error::ConnectionFailed
                    | ureq::Error::HostNotFound
                    | ureq::Error::Protocol(_)
            ),
            Self::Refused(refusal) | Self::NotIssued { refusal, .. } => refusal.is_transient(),
            Self::NoListing | Self::NoCredentials(_) => false,
        }
    }
}

fn broken(url: &str, error: &ureq::Error) -> String {
    match error {
        ureq::Error::Timeout(_) => format!("the request to {url} timed out"),
        ureq::Error::HostNotFound => format!("cannot resolve the host of {url}"),
        ureq::Error::Io(error) if is_tls(error) => {
            format!("{url}: {error}. To trust another CA, set AWS_CA_BUNDLE")
        }
        error => format!("{url}: {error}"),
    }
}

fn is_tls(error: &std::io::Error) -> bool {
    error.kind() == ErrorKind::InvalidData
}

impl Refusal {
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

    fn is_transient(&self) -> bool {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_say_what_to_do() {
        let said = |status: u16, code: &str| {
            let body = format!("<Error><Code>{code}</Code><Message>m</Message></Error>");
            let response = Response::builder()
                .status(status)
                .header("x-amz-bucket-region", "eu-west-1")
                .header("date", "Thu, 24 Dec 2026 20:00:00 GMT");
            let response = response.body(body.into_bytes()).unwrap();
            let Err(Failure::Refused(refusal)) = check(&response, false) else { panic!() };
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
