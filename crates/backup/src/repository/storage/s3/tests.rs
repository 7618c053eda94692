//! Tests against an in-process mock that injects faults, and against SeaweedFS.

use super::super::Storage;
use super::*;
use crate::repository::tests::check_every_cut;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

/// How the mock treats a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Fine,
    /// The answer comes in small parts.
    Slow,
    /// The request executes, but the connection closes mid-response.
    Cut,
    /// The request is neither executed nor answered.
    Silent,
    Busy,
    Refused(u16, &'static str),
    /// A read finds nothing, and a listing is empty.
    Blind,
}

/// A storage with a bucket called "shop".
struct Mock {
    address: SocketAddr,
    objects: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
}

impl Mock {
    /// `fate` is asked with the number of each request, from 1.
    fn start(fate: fn(u64) -> Fate) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let objects = Arc::<Mutex<BTreeMap<String, Vec<u8>>>>::default();
        let (stored, count) = (Arc::clone(&objects), Arc::new(Mutex::new(0)));
        // It ends with the tests.
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let (stored, count) = (Arc::clone(&stored), Arc::clone(&count));
                std::thread::spawn(move || {
                    let next = || {
                        let mut count = count.lock().unwrap();
                        *count += 1;
                        fate(*count)
                    };
                    // An error means that the client disconnected.
                    let _ = answer_all(stream.unwrap(), &stored, &next);
                });
            }
        });
        Self { address, objects }
    }

    fn storage(&self, url: &str) -> Storage {
        storage(url, &format!("http://{}", self.address))
    }
}

fn storage(url: &str, endpoint: &str) -> Storage {
    let variable = |name: &str| match name {
        "AWS_ENDPOINT_URL" => Some(endpoint.to_owned()),
        "AWS_ACCESS_KEY_ID" => Some("key".to_owned()),
        "AWS_SECRET_ACCESS_KEY" => Some("secret\r\n".to_owned()),
        _ => None,
    };
    Storage::parse_with(url, &variable).unwrap()
}

fn answer_all(
    stream: TcpStream,
    stored: &Mutex<BTreeMap<String, Vec<u8>>>,
    next: &dyn Fn() -> Fate,
) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let (mut head, mut body_bytes, mut sum) = (String::new(), 0, String::new());
        let mut line = String::new();
        while reader.read_line(&mut line)? > 2 {
            let (name, value) = line.split_once(':').unwrap_or((&line, ""));
            match &name.to_ascii_lowercase()[..] {
                "content-length" => body_bytes = value.trim().parse().unwrap(),
                "x-amz-content-sha256" => value.trim().clone_into(&mut sum),
                _ if head.is_empty() => head.clone_from(&line),
                _ => {}
            }
            line.clear();
        }
        if head.is_empty() {
            return Ok(());
        }
        let mut body = vec![0; body_bytes];
        reader.read_exact(&mut body)?;
        let digest = ring::digest::digest(&ring::digest::SHA256, &body);
        assert_eq!(sum, quorate_base::hex::hex(digest.as_ref()));
        let fate = next();
        let (status, text) = match fate {
            Fate::Silent => {
                // Wait for the client to time out.
                let _ = reader.read(&mut [0]);
                return Ok(());
            }
            Fate::Busy => (503, refusal("SlowDown")),
            Fate::Refused(status, code) => (status, refusal(code)),
            Fate::Blind if head.starts_with("GET") => answer(&head, body, &mut BTreeMap::new()),
            _ => answer(&head, body, &mut stored.lock().unwrap()),
        };
        let stream = reader.get_mut();
        write!(stream, "HTTP/1.1 {status} X\r\nETag: 1\r\nContent-Length: {}\r\n\r\n", text.len())?;
        match fate {
            Fate::Cut => {
                stream.write_all(&text[..text.len() / 2])?;
                return Ok(());
            }
            Fate::Slow => {
                for part in text.chunks(text.len() / 4 + 1) {
                    std::thread::sleep(Duration::from_millis(5));
                    stream.write_all(part)?;
                }
            }
            _ => stream.write_all(&text)?,
        }
    }
}

fn refusal(code: &str) -> Vec<u8> {
    format!("<Error><Code>{code}</Code><Message>no</Message></Error>").into_bytes()
}

fn answer(head: &str, body: Vec<u8>, stored: &mut BTreeMap<String, Vec<u8>>) -> (u16, Vec<u8>) {
    let mut parts = head.split(' ');
    let (method, url) = (parts.next().unwrap(), parts.next().unwrap());
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let Some(name) = path.strip_prefix("/shop") else {
        return (404, refusal("NoSuchBucket"));
    };
    let name = name.trim_start_matches('/').to_owned();
    match method {
        "PUT" => {
            stored.insert(name, body);
            (200, Vec::new())
        }
        "DELETE" => {
            stored.remove(&name);
            (204, Vec::new())
        }
        "GET" if name.is_empty() => (200, list(query, stored).into_bytes()),
        "GET" => stored
            .get(&name)
            .map_or_else(|| (404, refusal("NoSuchKey")), |body| (200, body.clone())),
        _ => (501, refusal("NotImplemented")),
    }
}

/// Pages of three.
fn list(query: &str, stored: &BTreeMap<String, Vec<u8>>) -> String {
    let value = |name: &str| {
        let mut parts = query.split('&').filter_map(|part| part.split_once('='));
        let value = parts.find(|(found, _)| *found == name).map(|(_, value)| value);
        quorate_client::environment::percent_decoded(value.unwrap_or_default()).unwrap()
    };
    let (prefix, after) = (value("prefix"), value("continuation-token"));
    let is_deep = value("delimiter").is_empty();
    let mut found: Vec<_> = stored
        .iter()
        .filter_map(|(name, body)| {
            let rest = name.strip_prefix(&prefix)?;
            match rest.split_once('/').filter(|_| !is_deep) {
                Some((folder, _)) => Some((format!("{prefix}{folder}/"), None)),
                None => Some((name.clone(), Some(body.len()))),
            }
        })
        .filter(|(name, _)| *name > after)
        .collect();
    found.dedup();
    let (page, is_last) = (&found[..found.len().min(3)], found.len() <= 3);
    let mut text = format!("<ListBucketResult><IsTruncated>{}</IsTruncated>", !is_last);
    for (name, bytes) in page {
        text += &match bytes {
            Some(bytes) => {
                let time = "<LastModified>2026-12-24T20:00:00Z</LastModified>";
                format!("<Contents><Key>{name}</Key><Size>{bytes}</Size>{time}</Contents>")
            }
            None => format!("<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>"),
        };
    }
    if let Some((last, _)) = page.last().filter(|_| !is_last) {
        text += &format!("<NextContinuationToken>{last}</NextContinuationToken>");
    }
    text + "</ListBucketResult>"
}

#[test]
#[ignore = "long"]
fn every_cut_restores_from_a_faulty_bucket() {
    let mock = Mock::start(|request| match request % 10 {
        _ if request <= 5 => Fate::Busy,
        _ if request == 37 => Fate::Silent,
        0 => Fate::Busy,
        3 => Fate::Cut,
        5 => Fate::Slow,
        _ => Fate::Fine,
    });
    check_every_cut(&|| mock.storage("s3://shop/backups/one"));
    let objects = mock.objects.lock().unwrap();
    assert!(objects.keys().all(|name| name.starts_with("backups/one/")), "{:?}", objects.keys());
}

#[test]
#[ignore = "long"]
fn a_bucket_may_have_nothing_but_backups() {
    let mock = Mock::start(|_| Fate::Fine);
    check_every_cut(&|| mock.storage("s3://shop"));
    let storage = mock.storage("s3://shop/");
    let folders = storage.folders().unwrap();
    let objects = storage.list(&folders[0]).unwrap();
    assert!(objects.len() > 3 && folders.len() == 1, "it takes several pages");
    let paths: Vec<_> = objects.iter().map(|(name, _)| format!("{}/{name}", folders[0])).collect();
    storage.delete(&paths).unwrap();
    storage.delete(&paths).unwrap();
    assert!(storage.folders().unwrap().is_empty());
}

/// The mock ignores conditions on writes.
#[test]
fn no_reply_makes_create_replace_the_header() {
    use crate::repository::{Key, Repository, head};
    let key = Key::parse(&"ab".repeat(32), "x").unwrap();
    let create = |mock: &Mock| Repository::create_at(mock.storage("s3://shop"), Some(&key));
    let first = Mock::start(|_| Fate::Fine);
    create(&first).unwrap().begin(9, 1_000).unwrap();
    let stored = first.objects.lock().unwrap().clone();
    type Fates = fn(u64) -> Fate;
    let fates: [(Fates, &str); 4] = [
        (|nth| if nth == 1 { Fate::Refused(404, "") } else { Fate::Fine }, ""),
        (|nth| if nth <= 3 { Fate::Blind } else { Fate::Fine }, ""),
        (|nth| if nth == 3 { Fate::Fine } else { Fate::Blind }, "does not return it"),
        (|_| Fate::Blind, "does not list"),
    ];
    for (fate, expected) in fates {
        let mock = Mock::start(fate);
        mock.objects.lock().unwrap().clone_from(&stored);
        let error = create(&mock).err().map(|it| it.to_string()).unwrap_or_default();
        assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{error}");
        assert_eq!(*mock.objects.lock().unwrap(), stored);
    }

    first.objects.lock().unwrap().remove(head::NAME);
    assert!(create(&first).is_err_and(|it| it.to_string().contains("has backups")));
    assert!(!first.objects.lock().unwrap().contains_key(head::NAME));
}

#[test]
fn every_request_outlasts_transient_failures() {
    let mock = Mock::start(|request| match request % 4 {
        1 => Fate::Busy,
        2 => Fate::Refused(400, "RequestTimeout"),
        3 => Fate::Cut,
        _ => Fate::Fine,
    });
    let storage = mock.storage("s3://shop/a");
    let names = ["f/1", "f/2", "f/3", "f/4"].map(str::to_owned);
    names.iter().for_each(|name| storage.put(name, b"text").unwrap());
    mock.objects.lock().unwrap().insert("a/f/".into(), Vec::new());
    assert_eq!(storage.get("f/1").unwrap().unwrap(), b"text");
    assert_eq!(storage.folders().unwrap(), ["f"]);
    storage.delete(&names[..1]).unwrap();
    assert_eq!(storage.list("f").unwrap(), ["2", "3", "4"].map(|name| (name.to_owned(), 4)));
}

#[test]
fn errors_name_the_cause() {
    let said = |fate: fn(u64) -> Fate, url: &str| {
        Mock::start(fate).storage(url).put("log", b"1").unwrap_err().to_string()
    };
    for (said, expected) in [
        (
            said(|_| Fate::Fine, "s3://shoe/a"),
            "s3://shoe/a/log cannot be written: there is no bucket shoe",
        ),
        (
            said(|_| Fate::Refused(403, "AccessDenied"), "s3://shop"),
            "s3://shop/log cannot be written: access denied: the access key lacks permission (no)",
        ),
        (
            said(|_| Fate::Busy, "s3://shop"),
            "s3://shop/log cannot be written: 503 Service Unavailable SlowDown: no",
        ),
    ] {
        assert_eq!(said, expected);
    }
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let error =
        storage("s3://shop", &format!("http://{closed}")).get("log").unwrap_err().to_string();
    assert!(error.contains("cannot be read") && error.contains("refused"), "{error}");
}

#[test]
fn settings_are_checked_before_anything_is_sent() {
    let wrong = |url: &str, set: &[(&str, &str)]| {
        let find = |name: &str| set.iter().find(|(set, _)| *set == name);
        let variable = |name: &str| Some(find(name)?.1.to_owned());
        Storage::parse_with(url, &variable).map(|_| ()).unwrap_err().to_string()
    };
    let id = ("AWS_ACCESS_KEY_ID", "key");
    for (said, expected) in [
        (wrong("s3://", &[]), "invalid bucket name: expected s3://bucket/prefix"),
        (wrong("s3://a b/c", &[]), "invalid bucket name: expected s3://bucket/prefix"),
        (wrong("s3://shop/a//b", &[]), "a prefix cannot contain //"),
        (wrong("s3://shop", &[]), "AWS_ACCESS_KEY_ID is not set"),
        (wrong("s3://shop", &[id]), "AWS_SECRET_ACCESS_KEY is not set"),
        (wrong("s3://shop", &[id, ("AWS_SECRET_ACCESS_KEY", " ")]), "SECRET_ACCESS_KEY is not set"),
        (wrong("s3://shop", &[("AWS_ENDPOINT_URL", "localhost:9000")]), "must begin with http"),
    ] {
        assert!(said.contains(expected), "{said}");
    }
}

/// SeaweedFS with a bucket called "shop". It checks signatures.
struct Seaweed {
    server: Child,
    endpoint: String,
    ports: Vec<u16>,
    _dir: tempfile::TempDir,
}

impl Seaweed {
    /// `None` if another process has taken one of its ports.
    fn start() -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let settings = dir.path().join("s3.json");
        let text = r#"{"identities": [{"name": "test", "actions": ["Admin"],
                       "credentials": [{"accessKey": "key", "secretKey": "secret"}]}]}"#;
        std::fs::write(&settings, text).unwrap();
        // All are held at the same time, so that they differ.
        let ports: Vec<_> = (0..8).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let ports: Vec<_> =
            ports.into_iter().map(|port| port.local_addr().unwrap().port()).collect();
        let mut command = Command::new("weed");
        command.args(["server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-filer", "-s3"]);
        command.args(["-s3.port.iceberg=0", "-master.telemetry=false", "-volume.max=20"]);
        command.arg("-master.volumeSizeLimitMB=64");
        for (name, port) in ["master", "volume", "filer", "s3"].iter().zip(ports.chunks(2)) {
            command.arg(format!("-{name}.port={}", port[0]));
            command.arg(format!("-{name}.port.grpc={}", port[1]));
        }
        command.arg(format!("-dir={}", dir.path().display()));
        command.arg(format!("-s3.config={}", settings.display()));
        let server = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let server = server.expect("this test needs weed, the server of SeaweedFS");
        let endpoint = format!("http://127.0.0.1:{}", ports[6]);
        let mut started = Self { server, endpoint, ports, _dir: dir };
        // It refuses until it has started.
        while !started.create_bucket() {
            if started.server.try_wait().unwrap().is_some() {
                return None;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Some(started)
    }

    fn create_bucket(&self) -> bool {
        let url = format!("{}/shop", self.endpoint);
        let mut request = ureq::http::Request::put(&url).body(Vec::new().into()).unwrap();
        let key = AwsCredential { key_id: "key".into(), secret_key: "secret".into(), token: None };
        AwsAuthorizer::new(&key, "s3", "us-east-1").try_authorize(&mut request, None).unwrap();
        let transport = Transport::to_storage(&url, &Settings::new(&|_| None)).unwrap();
        transport.send(request.map(|_| &b""[..])).is_ok()
    }

    fn storage(&self, url: &str) -> Storage {
        storage(url, &self.endpoint)
    }
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.server.kill();
        let _ = self.server.wait();
        // SeaweedFS leaves sockets in `/tmp` regardless of its flags.
        for entry in std::fs::read_dir("/tmp").into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_mine = |port: &u16| name.ends_with(&format!("-{port}.sock"));
            if name.starts_with("seaweedfs-") && self.ports.iter().any(is_mine) {
                let _ = std::fs::remove_file(entry.path());
            }
        }
    }
}

#[test]
#[ignore = "needs weed (SeaweedFS)"]
fn every_cut_restores_from_seaweedfs() {
    let server = (0..5).find_map(|_| Seaweed::start()).expect("SeaweedFS starts");
    check_every_cut(&|| server.storage("s3://shop/a b"));
    let storage = server.storage("s3://shop");
    [b"1", b"2"].into_iter().for_each(|bytes| storage.put_if_absent("once", bytes).unwrap());
    assert_eq!(storage.get("once").unwrap().unwrap(), b"1");
    let unknown = server.storage("s3://shoe").get("log").unwrap_err().to_string();
    assert!(unknown.contains("there is no bucket shoe"), "{unknown}");
}
