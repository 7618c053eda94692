//! The dashboard: browser tests (`browser/page.py`) and access control.

use crate::support::http::{get, rest, send};
use crate::support::{Node, browser, certificates, eventually, free_address};
use std::net::{SocketAddr, TcpStream};
use tempfile::TempDir;

#[test]
#[ignore = "needs Chromium and Playwright"]
fn a_browser_shows_how_a_cluster_fails_and_heals() {
    browser::run("page.py", &["cluster"]);
}

#[test]
#[ignore = "needs Chromium and Playwright"]
fn a_browser_logs_in_and_out() {
    browser::run("page.py", &["login"]);
}

#[test]
#[ignore = "needs Chromium and Playwright"]
fn a_browser_shows_placement_and_bounded_reads() {
    browser::run("page.py", &["regions"]);
}

/// A node that serves the dashboard.
struct Site {
    node: Node,
    http: SocketAddr,
    _data: TempDir,
}

impl Site {
    fn start(args: &[&str]) -> Self {
        let (data, http) = (TempDir::new().expect("a temporary directory"), free_address());
        let port = http.port().to_string();
        let node = Node::start(data.path(), &[&["--workers", "2", "--http", &port], args].concat());
        Self { node, http, _data: data }
    }

    /// Returns the status code and the full response.
    fn ask(&self, line: &str, headers: &str, body: &str) -> (u16, String) {
        let host = if headers.contains("Host:") { "" } else { "Host: localhost\r\n" };
        let request = format!(
            "{line} HTTP/1.1\r\n{host}{headers}Connection: close\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let answer = rest(send(self.http, request.as_bytes()));
        (answer[9..12].parse().expect("a status code"), answer)
    }

    fn log_in(&self, headers: &str, user: &str, password: &str) -> (u16, String) {
        let body = serde_json::json!({"user": user, "password": password});
        self.ask("POST /api/login", headers, &body.to_string())
    }

    /// Logs in and returns the session's cookie header.
    fn session(&self, user: &str, password: &str) -> String {
        let (_, answer) = self.log_in("", user, password);
        let (_, cookie) = answer.split_once("set-cookie: ").unwrap_or_else(|| panic!("{answer}"));
        format!("Cookie: other=1; {}\r\n", cookie.split(';').next().expect("a name and a value"))
    }

    fn look(&self, headers: &str) -> u16 {
        self.ask("GET /api/cluster", headers, "").0
    }
}

#[test]
fn a_session_lasts_while_its_user_could_ask_for_the_status() {
    let site = Site::start(&[]);
    assert_eq!(site.look(""), 200);
    site.node.client().line("ACL SETUSER default resetpass >root");
    eventually("a login is wanted", || (site.look("") == 401).then_some(()));
    assert_eq!(
        ["/metrics", "/status", "/health"].map(|path| get(site.http, path).0),
        [200, 401, 200]
    );
    assert_eq!(site.look(&site.session("", "root")), 200);

    let mut admin = site.node.client();
    admin.line("AUTH root");
    let mut acl = |rules: &str| assert!(!admin.line(&format!("ACL {rules}")).is_error(), "{rules}");
    let allowed = "SETUSER ann reset on >sesame +quorate|status";
    for change in
        ["SETUSER ann resetpass >other", "SETUSER ann off", "SETUSER ann -quorate", "DELUSER ann"]
    {
        acl(allowed);
        let session = site.session("ann", "sesame");
        assert_eq!(site.look(&session), 200);
        acl(change);
        eventually(change, || (site.look(&session) == 401).then_some(()));
        acl(allowed);
        assert_eq!(site.look(&session), 401, "it stays ended after {change}");
    }

    let session = site.session("ann", "sesame");
    assert_eq!(site.ask("GET /api/logout", &session, "").0, 405);
    assert_eq!(site.look(&session), 200);
    assert_eq!(site.ask("POST /api/logout", &session, "").0, 204);
    assert_eq!(site.look(&session), 401);

    acl("SETUSER bob on >sesame +get");
    let (code, answer) = site.log_in("", "bob", "sesame");
    assert!(code == 403 && answer.contains("+quorate|status"), "{answer}");
    let mut tries = (0..100).map(|_| site.log_in("", "ann", "wrong").0);
    assert_eq!(tries.find(|code| *code != 401), Some(429));
}

#[test]
fn other_sites_get_nothing_through_a_browser() {
    let site = Site::start(&[]);
    let (_, answer) = site.ask("GET /", "", "");
    assert!(answer.contains("content-security-policy: default-src 'none';"), "{answer}");
    let foreign = "Host: rebound.example\r\n";
    assert_eq!([site.look(foreign), site.log_in(foreign, "default", "").0], [403; 2]);
    assert_eq!(site.look(&format!("Host: {}\r\n", site.http)), 200);
    assert_eq!([foreign, ""].map(|host| site.ask("GET /status", host, "").0), [403, 200]);
    for (header, expected) in [
        ("Origin: http://other.example", 403),
        ("Origin: null", 403),
        ("Sec-Fetch-Site: same-site", 403),
        ("Origin: http://localhost", 204),
    ] {
        assert_eq!(site.log_in(&format!("{header}\r\n"), "default", "").0, expected, "{header}");
    }
    assert_eq!(site.ask("POST /api/login", "", "{").0, 400);
    assert_eq!(site.log_in("", "default", &"x".repeat(5_000)).0, 413);
    assert_eq!(site.ask("GET /assets/none.js", "", "").0, 404);
}

#[test]
#[ignore = "needs openssl"]
fn the_dashboard_requires_tls_if_clients_do() {
    let dir = TempDir::new().expect("a temporary directory");
    certificates(dir.path(), "ca", &["node"]);
    let file = |name: &str| dir.path().join(name).display().to_string();
    let site = Site::start(&[
        "--tls-cert",
        &file("node.pem"),
        "--tls-key",
        &file("node.key"),
        "--tls-only",
    ]);
    let (code, answer) = site.ask("GET /", "", "");
    assert!(code == 307 && answer.contains("location: https://localhost/"), "{answer}");
    assert_eq!([site.look(""), site.log_in("", "default", "").0], [403; 2]);
    assert_eq!(get(site.http, "/metrics").0, 200);
    assert!(site.node.stdout().contains(&format!("https://{}/", site.http)));
}

#[test]
fn many_viewers_do_not_keep_their_connections() {
    let site = Site::start(&[]);
    let _idle: Vec<_> =
        (0..20).map(|_| TcpStream::connect(site.http).expect("it listens")).collect();
    let answer = rest(send(site.http, b"GET /api/cluster HTTP/1.1\r\nHost: localhost\r\n\r\n"));
    assert!(answer.contains("connection: close"), "{answer}");
}

#[test]
fn idle_connections_are_closed_for_a_health_check() {
    use std::io::{ErrorKind, Read as _};
    let site = Site::start(&[]);
    let idle: Vec<_> =
        (0..140).map(|_| TcpStream::connect(site.http).expect("it listens")).collect();
    assert_eq!(get(site.http, "/health/live").0, 200);
    // Had the check waited for their timeout, none of the first 128 would be open.
    let is_open = |mut stream: &TcpStream| {
        stream.set_nonblocking(true).expect("a socket of ours");
        stream.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    };
    assert!(!is_open(&idle[0]) && is_open(&idle[100]));
}

#[test]
fn a_single_node_shows_its_usage() {
    let site = Site::start(&["--max-size", "20mb", "--eviction", "allkeys-lru"]);
    let mut client = site.node.client();
    ["MSET a 1 b 2", "SELECT 3", "SET c 3"].into_iter().for_each(|line| drop(client.line(line)));
    eventually("the figures are shown", || {
        let page = site.ask("GET /api/cluster", "", "").1;
        let has = |name, value| page.contains(&format!(r#""name":"{name}","value":"{value}"#));
        (has("Keys", "3")
            && has("Clients", "1")
            && has("Memory", "")
            && page.contains("MiB limit")
            && !has("Disk free", "unknown"))
        .then_some(())
    });
}
