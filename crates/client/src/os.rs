//! Random numbers and stop signals from the operating system.

use std::fs::File;
use std::io::Read as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Returns 64 random bits.
pub fn random() -> std::io::Result<u64> {
    let mut bytes = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

/// Waits for a stop signal and returns its name. SIGHUP is optional because it must not escalate a
/// shutdown in progress: terminals may repeat it, and service managers send it right after SIGTERM.
pub async fn signal(hangup_counts: bool) -> std::io::Result<&'static str> {
    use tokio::signal::unix::{SignalKind, signal};
    let (mut int, mut term) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut hangup = hangup_counts.then(|| signal(SignalKind::hangup())).transpose()?;
    let hung_up = async {
        match &mut hangup {
            Some(hangup) => hangup.recv().await,
            None => std::future::pending().await,
        }
    };
    Ok(tokio::select! {
        _ = int.recv() => "SIGINT",
        _ = term.recv() => "SIGTERM",
        _ = hung_up => "SIGHUP",
    })
}

/// Whether SIGHUP is ignored, as under `nohup`. A handler would undo that, so this returns true if
/// it is unknown.
pub fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    ignores_hangup(&status).unwrap_or(true)
}

/// Parses the `SigIgn` mask of `/proc/self/status`, whose lowest bit is SIGHUP.
fn ignores_hangup(status: &str) -> Option<bool> {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    Some(u64::from_str_radix(mask.trim(), 16).ok()? & 1 == 1)
}

/// Sets `stop` at a stop signal. The second signal ends the process at once.
pub fn stop_on_signal(stop: Arc<AtomicBool>) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::spawn(move || {
        if runtime.block_on(signal(false)).is_ok() {
            stop.store(true, Ordering::Relaxed);
            let _ = runtime.block_on(signal(false));
            std::process::exit(1);
        }
    });
    Ok(())
}
