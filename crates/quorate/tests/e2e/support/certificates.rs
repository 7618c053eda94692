//! Generates certificates as the manual describes.

use std::path::Path;
use std::process::Command;

/// Creates `NAME.pem` and `NAME.key` in `dir` for a CA and for each local node in `names`.
pub(crate) fn certificates(dir: &Path, authority: &str, names: &[&str]) {
    let openssl = |line: &str| {
        let output = Command::new("openssl")
            .args("req -x509 -newkey ed25519 -nodes -days 2 -subj /CN=test".split(' '))
            .args(line.split(' '))
            .current_dir(dir)
            .output()
            .expect("this test needs openssl");
        assert!(output.status.success(), "{output:?}");
    };
    openssl(&format!("-keyout {authority}.key -out {authority}.pem"));
    for name in names {
        openssl(&format!(
            "-CA {authority}.pem -CAkey {authority}.key -addext basicConstraints=CA:FALSE -addext \
             subjectAltName=IP:127.0.0.1 -keyout {name}.key -out {name}.pem"
        ));
    }
}
