//! Headers and credentials of requests, against a scripted server on the loopback interface.

use super::*;
use jiff::Timestamp;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

const OK: (u16, &str) = (200, "");
const EXPIRED: (u16, &str) = (400, "<Error><Code>ExpiredToken</Code></Error>");
const JSON: (u16, &str) = (
    200,
    r#"{"AccessKeyId":"role","SecretAccessKey":"s","Token":"t","Expiration":"2100-01-01T00:00:00Z"}"#,
);
const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "s")];

/// Stands in for the storage and all credential services.
struct Server {
    url: String,
    requests: Receiver<String>,
}

impl Server {
    fn start(responses: &[(u16, &'static str)]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (responses, (seen, requests)) = (responses.to_vec(), channel());
        std::thread::spawn(move || {
            for (status, body) in responses {
                let mut reader = BufReader::new(listener.accept().unwrap().0);
                let mut request = String::new();
                while reader.read_line(&mut request).unwrap() > 2 {}
                let length = request.lines().find_map(|line| line.strip_prefix("content-length: "));
                let length = length.map_or(0, |length| length.parse().unwrap());
                reader.by_ref().take(length).read_to_string(&mut request).unwrap();
                seen.send(request).unwrap();
                let head =
                    format!("Connection: close\r\nETag: 1\r\nContent-Length: {}", body.len());
                write!(reader.get_mut(), "HTTP/1.1 {status} X\r\n{head}\r\n\r\n{body}").unwrap();
            }
        });
        Self { url, requests }
    }

    fn bucket(&self, variables: &[(&str, &str)]) -> Bucket {
        let all = [variables, &[("AWS_ENDPOINT_URL", self.url.as_str())]].concat();
        let variable = |name: &str| Some(all.iter().find(|(set, _)| *set == name)?.1.to_owned());
        Bucket::new("shop", &variable).unwrap()
    }

    /// Each request so far contains its text.
    #[track_caller]
    fn expect(&self, texts: &[&str]) {
        let requests: Vec<String> = self.requests.try_iter().collect();
        let do_match = requests.iter().zip(texts).all(|(request, text)| request.contains(text));
        assert!(do_match && requests.len() == texts.len(), "{requests:#?}");
    }
}

#[test]
fn writes_have_a_checksum_and_an_error_in_the_body_counts() {
    let server = Server::start(&[(200, "<Error><Code>InternalError</Code></Error>"), OK]);
    server.bucket(&KEYS).put("log", b"abc").unwrap();
    server.expect(&["content-md5: kAFQmDzST7DWlj99KOF/cg==", "SignedHeaders=content-md5;host;"]);
}

#[test]
fn a_conditional_write_falls_back_only_where_it_is_unknown() {
    let server = Server::start(&[(412, ""), (501, ""), OK]);
    server.bucket(&KEYS).put_if_absent("head", b"1").unwrap();
    server.expect(&["if-none-match: *"]);
    server.bucket(&KEYS).put_if_absent("head", b"1").unwrap();
    server.expect(&["if-none-match: *", "PUT /shop/head"]);
}

#[test]
fn an_expired_token_in_the_environment_is_a_permanent_error() {
    let server = Server::start(&[EXPIRED]);
    let error = server.bucket(&KEYS).put("log", b"1").unwrap_err();
    assert!(crate::repository::RepositoryError::from(error).is_permanent());
}

#[test]
fn a_profile_is_read_again_when_its_credentials_are_rejected() {
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join(".aws")).unwrap();
    let write =
        |name, text: &str| std::fs::write(home.path().join(".aws").join(name), text).unwrap();
    write("config", "[profile shop]\nregion = eu-west-1\n[default]\nregion = other\n");
    write("credentials", "[shop] # ours\r\naws_access_key_id = old\r\naws_secret_access_key=s\r\n");
    let server = Server::start(&[OK, EXPIRED, OK]);
    let bucket = server.bucket(&[("HOME", home.path().to_str().unwrap()), ("AWS_PROFILE", "shop")]);
    bucket.put("log", b"1").unwrap();
    write("credentials", &format!("[shop]\ncredential_process = echo '{}'\n", JSON.1));
    bucket.put("log", b"1").unwrap();
    server.expect(&["/eu-west-1/s3/", "Credential=old/", "Credential=role/"]);
}

#[test]
fn a_web_identity_is_renewed_from_its_rotated_file() {
    let expiring = "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>web</AccessKeyId>\
                    <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
                    <Expiration>1970-01-01T01:00:00Z</Expiration></Credentials>\
                    </AssumeRoleWithWebIdentityResult></R>";
    let denied =
        (404, "<ErrorResponse><Error><Message>untrusted</Message></Error></ErrorResponse>");
    let dir = tempfile::tempdir().unwrap();
    let [token, config] = ["token", "config"].map(|it| format!("{}/{it}", dir.path().display()));
    std::fs::write(&config, format!("[default]\nrole_arn=a:b\nweb_identity_token_file={token}"))
        .unwrap();
    for variables in [
        &[("AWS_WEB_IDENTITY_TOKEN_FILE", &token[..]), ("AWS_ROLE_ARN", "a:b")][..],
        &[("AWS_CONFIG_FILE", &config[..])],
    ] {
        let server = Server::start(&[(200, expiring), OK, denied]);
        let bucket = server.bucket(variables);
        std::fs::write(&token, "first\r\n").unwrap();
        bucket.get("x").unwrap();
        std::fs::write(&token, "second").unwrap();
        // This 404 does not mean that the object is missing.
        let error = bucket.get("x").unwrap_err().to_string();
        assert!(error.contains("untrusted") && !error.contains("second"), "{error}");
        server.expect(&["WebIdentityToken=first", "Credential=web/", "WebIdentityToken=second"]);
    }
    // Rejected credentials are replaced before they expire, and the token stays out of the URL.
    let lasting = (200, &*expiring.replace("1970", "2970").leak());
    let server = Server::start(&[lasting, EXPIRED, lasting, OK]);
    server.bucket(&[("AWS_CONFIG_FILE", &config)]).get("x").unwrap();
    server.expect(&["POST / HTTP", "Credential=web/", "POST / HTTP", "Credential=web/"]);
}

#[test]
fn a_container_role_is_renewed_before_it_expires() {
    let issued = r#"{"AccessKeyId":"a","SecretAccessKey":"s","Expiration":"1970-01-01T01:00:00Z"}"#;
    let server = Server::start(&[(200, issued), (403, ""), (403, "")]);
    let file = tempfile::NamedTempFile::new().unwrap();
    let bucket = server.bucket(&[
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &server.url),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file.path().to_str().unwrap()),
    ]);
    let Credentials::Cached(cache) = &bucket.credentials else { panic!() };
    let at = |minute: i64| cache.get(Timestamp::from_second(minute * 60).unwrap());
    for minute in [0, 20, 40] {
        std::fs::write(&file, format!("\u{feff}pod{minute}\r\n")).unwrap();
        assert_eq!(at(minute).unwrap().key_id, "a");
    }
    assert!(at(61).unwrap_err().to_string().contains("answers 403"));
    server.expect(&["authorization: pod0\r", "authorization: pod40\r", "authorization: pod40\r"]);
}

#[test]
fn a_profile_without_credentials_leads_to_the_role_unless_it_is_unknown() {
    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, "[profile shop]\nregion = eu-west-1\n").unwrap();
    let server = Server::start(&[(503, ""), JSON, OK]);
    let get = |profile| {
        let file = ("AWS_CONFIG_FILE", config.path().to_str().unwrap());
        let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", server.url.as_str());
        server.bucket(&[file, container, ("AWS_PROFILE", profile)]).get("x")
    };
    assert!(get("shoe").unwrap_err().to_string().contains("profile 'shoe'"));
    get("shop").unwrap();
    server.expect(&["GET / ", "GET / ", "/eu-west-1/s3/"]);
}

#[test]
fn an_unreadable_ca_bundle_is_reported() {
    let variable = |name: &str| match name {
        "AWS_ENDPOINT_URL" => Some("https://127.0.0.1:1".to_owned()),
        "AWS_CA_BUNDLE" => Some("/dev/null".to_owned()),
        _ => KEYS.iter().find(|(set, _)| *set == name).map(|(_, value)| (*value).to_owned()),
    };
    let error = Bucket::new("shop", &variable).err().unwrap();
    assert!(error.contains("AWS_CA_BUNDLE: /dev/null has no certificate"), "{error}");
}

#[test]
fn only_a_whole_listing_counts() {
    let cut = "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>";
    for page in ["", "<html><body>Welcome</body></html>", "<ListBucketResult>", cut] {
        let error = Server::start(&[(200, page)]).bucket(&KEYS).folders().unwrap_err().to_string();
        assert!(error.contains("not a bucket listing"), "{page}: {error}");
    }
}

#[test]
fn metadata_services_are_asked_at_the_configured_address() {
    let server = Server::start(&[JSON, OK, (200, "session"), (200, "backup"), JSON, OK]);
    let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", server.url.as_str());
    server.bucket(&[container, ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "pod")]).get("x").unwrap();
    server.expect(&["authorization: pod", "x-amz-security-token: t"]);
    server.bucket(&[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &server.url)]).get("x").unwrap();
    server.expect(&[
        "PUT /latest/api",
        "token: session",
        "credentials/backup ",
        "Credential=role/",
    ]);
}
