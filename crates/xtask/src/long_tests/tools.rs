//! The tools that the second tier of tests needs, and whether this machine has them.

use std::process::{Command, Stdio};

use crate::Outcome;

struct Tool {
    name: &'static str,
    /// A shell command that succeeds if the tool can be used.
    probe: &'static str,
    /// How to get it on Debian or Ubuntu.
    remedy: &'static str,
}

const REDIS: &str = "micromamba install -c conda-forge redis-server=7.2";
const SERVERS: &str = ".ci/install-servers DIR && export QUORATE_SERVERS=DIR";

const TOOLS: &[Tool] = &[
    Tool {
        // Replies and ACL categories are compared byte by byte, so the version matters.
        name: "redis-server 7.2",
        probe: r#"case $("${QUORATE_REDIS_SERVER:-redis-server}" --version) in *v=7.2.*) ;; *) false ;; esac"#,
        remedy: REDIS,
    },
    Tool { name: "redis-cli", probe: "command -v redis-cli", remedy: REDIS },
    Tool { name: "redis-benchmark", probe: "command -v redis-benchmark", remedy: REDIS },
    Tool {
        name: "Redis 6.2.5",
        probe: r#""$QUORATE_SERVERS/redis-6.2.5/bin/redis-server" --version"#,
        remedy: SERVERS,
    },
    Tool {
        name: "Redis 8.8.0",
        probe: r#""$QUORATE_SERVERS/redis-8.8.0/bin/redis-server" --version"#,
        remedy: SERVERS,
    },
    Tool {
        name: "Valkey 9.0.3",
        probe: r#""$QUORATE_SERVERS/valkey-9.0.3/bin/valkey-server" --version"#,
        remedy: SERVERS,
    },
    Tool {
        name: "Valkey 9.1.0",
        probe: r#""$QUORATE_SERVERS/valkey-9.1.0/bin/valkey-server" --version"#,
        remedy: SERVERS,
    },
    Tool {
        name: "weed",
        probe: "command -v weed",
        remedy: "micromamba install -c conda-forge seaweedfs",
    },
    Tool { name: "python3", probe: "python3 --version", remedy: "apt-get install python3" },
    Tool {
        name: "redis-py",
        probe: "python3 -c 'import redis.multidb.client'",
        remedy: "pip install redis pybreaker",
    },
    Tool {
        name: "Celery",
        probe: "python3 -c 'import celery, kombu.transport.redis'",
        remedy: "pip install celery redis packaging",
    },
    Tool {
        name: "kubernetes-validate",
        probe: "kubernetes-validate --version",
        remedy: "pip install kubernetes-validate",
    },
    Tool {
        name: "Docker Compose",
        probe: "docker-compose version",
        remedy: "micromamba install -c conda-forge docker-compose",
    },
    Tool {
        name: "Playwright",
        probe: "python3 -c 'import playwright'",
        remedy: "pip install playwright",
    },
    Tool {
        name: "chromium",
        probe: "command -v chromium || command -v chromium-browser",
        remedy: "apt-get install chromium",
    },
    Tool { name: "node", probe: "command -v node", remedy: "apt-get install nodejs" },
    Tool { name: "npm", probe: "command -v npm", remedy: "apt-get install npm" },
    Tool {
        name: "client libraries",
        probe: r#"test -x "$QUORATE_CLIENTS/go-client" && ruby -r redis -e '' && php --ri redis"#,
        remedy: ".ci/install-clients DIR && export QUORATE_CLIENTS=DIR",
    },
    Tool { name: "openssl", probe: "command -v openssl", remedy: "apt-get install openssl" },
    Tool { name: "curl", probe: "command -v curl", remedy: "apt-get install curl" },
    Tool { name: "jq", probe: "command -v jq", remedy: "apt-get install jq" },
    Tool { name: "git", probe: "command -v git", remedy: "apt-get install git" },
    Tool { name: "ip", probe: "command -v ip", remedy: "apt-get install iproute2" },
    Tool {
        name: "root",
        probe: r#"[ "$(id -u)" = 0 ]"#,
        remedy: "run as root, for network namespaces and small file systems",
    },
];

/// Fails with a list of the missing tools and how to get each.
pub(super) fn check() -> Outcome<()> {
    check_all(TOOLS)
}

fn check_all(tools: &[Tool]) -> Outcome<()> {
    let missing = tools.iter().filter(|tool| !is_present(tool));
    let lines: String = missing.map(|it| format!("\n  {:<17} {}", it.name, it.remedy)).collect();
    if lines.is_empty() { Ok(()) } else { Err(format!("the long tests need these:{lines}")) }
}

fn is_present(tool: &Tool) -> bool {
    let mut probe = Command::new("sh");
    probe.args(["-c", tool.probe]).stdin(Stdio::null());
    probe.output().is_ok_and(|output| output.status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_missing_tool_is_named_with_its_remedy() {
        let tool = |name, probe| Tool { name, probe, remedy: "get it" };
        assert_eq!(check_all(&[tool("sh", "command -v sh")]), Ok(()));
        let tools = [tool("a", "no-such-program"), tool("sh", "true"), tool("b", "false")];
        let message = check_all(&tools).unwrap_err();
        let words: Vec<_> = message.lines().skip(1).flat_map(str::split_whitespace).collect();
        assert_eq!(words, ["a", "get", "it", "b", "get", "it"]);
    }
}
