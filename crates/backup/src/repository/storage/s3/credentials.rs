//! Finds credentials and renews them before they expire.
//!
//! The sources have the names and the order of Amazon's tools, with one difference: a metadata address
//! is contacted only if a variable asks for it.

use super::answer::element;
use super::settings::{Profile, Variable};
use super::{agent_config, amazon, sign};
use jiff::{SignedDuration, Timestamp};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use ureq::http::{Request, request::Builder};

/// Credentials without an expiry are read again this often, as their file may have been replaced.
const RELOAD: SignedDuration = SignedDuration::from_mins(5);

/// The pause after a failed renewal, while the old credentials are still valid.
const RETRY: SignedDuration = SignedDuration::from_secs(10);

/// What requests are signed with.
#[derive(Clone)]
pub(super) struct Credentials {
    pub(super) id: String,
    pub(super) secret: String,
    pub(super) token: Option<String>,
    pub(super) expires: Option<Timestamp>,
}

/// Caches and renews the credentials from one source.
pub(super) struct Provider {
    source: Source,
    /// The URL of the Security Token Service.
    sts: String,
    /// With the time to renew them.
    cached: Mutex<Option<(Credentials, Timestamp)>>,
}

enum Source {
    Environment(Credentials),
    WebIdentity(WebIdentity),
    Profile(Profile),
    /// ECS task roles and EKS Pod Identity.
    Container {
        url: String,
        token: Option<String>,
        token_file: Option<String>,
    },
    /// The EC2 instance metadata service at this URL, version 2.
    Instance(String),
}

struct WebIdentity {
    token_file: String,
    role: String,
    session: Option<String>,
}

impl Provider {
    /// Chooses the source. Sends nothing yet.
    pub(super) fn new(variable: &Variable<'_>, region: &str) -> Result<Self, String> {
        let sts = variable("AWS_ENDPOINT_URL_STS").or_else(|| variable("AWS_ENDPOINT_URL"));
        let sts = sts.unwrap_or_else(|| amazon("sts", region));
        Ok(Self { source: Source::choose(variable)?, sts, cached: Mutex::default() })
    }

    /// Whether expired credentials can be replaced without a restart.
    pub(super) fn can_renew(&self) -> bool {
        !matches!(self.source, Source::Environment(_))
    }

    /// The storage has rejected the credentials: the next request loads new ones.
    pub(super) fn invalidate(&self) {
        *self.cached.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// The current credentials, renewed after half of their lifetime.
    pub(super) fn get(&self, now: Timestamp) -> Result<Credentials, String> {
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((credentials, _)) = cached.as_ref().filter(|(_, renew_at)| now < *renew_at) {
            return Ok(credentials.clone());
        }
        let (wait, credentials) = match (self.source.load(&self.sts), cached.take()) {
            (Ok(new), _) => (new.expires.map_or(RELOAD, |at| at.duration_since(now) / 2), new),
            (Err(_), Some((old, _))) if old.expires.is_none_or(|at| now < at) => (RETRY, old),
            (Err(why), _) => return Err(why),
        };
        *cached = Some((credentials.clone(), now + wait));
        Ok(credentials)
    }
}

impl Source {
    fn choose(variable: &Variable<'_>) -> Result<Self, String> {
        let needed = |name| variable(name).ok_or(format!("{name} is not set"));
        if let Some(id) = variable("AWS_ACCESS_KEY_ID") {
            let (secret, token) = (needed("AWS_SECRET_ACCESS_KEY")?, variable("AWS_SESSION_TOKEN"));
            return Ok(Self::Environment(Credentials { id, secret, token, expires: None }));
        }
        if let Some(token_file) = variable("AWS_WEB_IDENTITY_TOKEN_FILE") {
            let (role, session) = (needed("AWS_ROLE_ARN")?, variable("AWS_ROLE_SESSION_NAME"));
            return Ok(Self::WebIdentity(WebIdentity { token_file, role, session }));
        }
        let profile = Profile::new(variable);
        let settings = profile.read();
        let has = |name: &str| settings.as_ref().is_ok_and(|settings| settings.contains_key(name));
        let names = ["aws_access_key_id", "role_arn", "credential_process", "sso_role_name"];
        if variable("AWS_PROFILE").is_some() || names.into_iter().any(has) {
            return Ok(Self::Profile(profile));
        }
        let path = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
        let url = path.map(|path| format!("http://169.254.170.2{path}"));
        if let Some(url) = url.or_else(|| variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
            let token = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN");
            let token_file = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
            return Ok(Self::Container { url, token, token_file });
        }
        let is_disabled =
            variable("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true"));
        if !is_disabled && let Some(url) = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
            return Ok(Self::Instance(url.trim_end_matches('/').to_owned()));
        }
        settings?;
        Err("no credentials: AWS_ACCESS_KEY_ID is not set, nor AWS_WEB_IDENTITY_TOKEN_FILE, and there is \
             no default profile. For an instance role set AWS_EC2_METADATA_SERVICE_ENDPOINT"
            .into())
    }

    fn load(&self, sts: &str) -> Result<Credentials, String> {
        match self {
            Self::Environment(credentials) => Ok(credentials.clone()),
            Self::WebIdentity(identity) => identity.assume_role(sts),
            Self::Profile(profile) => from_profile(profile, sts)
                .map_err(|why| format!("profile '{}': {why}", profile.name)),
            Self::Container { url, token, token_file } => {
                let mut request = Request::get(url);
                let from_file = token_file.as_deref().map(read_token).transpose()?;
                if let Some(token) = from_file.as_ref().or(token.as_ref()) {
                    request = request.header("authorization", token);
                }
                from_json(&fetch(request, None)?)
            }
            Self::Instance(url) => {
                let request = Request::put(format!("{url}/latest/api/token"));
                let request = request.header("x-aws-ec2-metadata-token-ttl-seconds", "60");
                let token = fetch(request, Some(""))?;
                let get = |role: &str| {
                    let url = format!("{url}/latest/meta-data/iam/security-credentials/{role}");
                    fetch(Request::get(url).header("x-aws-ec2-metadata-token", token.trim()), None)
                };
                from_json(&get(get("")?.trim())?)
            }
        }
    }
}

impl WebIdentity {
    fn assume_role(&self, sts: &str) -> Result<Credentials, String> {
        let form = sign::query(&[
            ("Action", "AssumeRoleWithWebIdentity"),
            ("Version", "2011-06-15"),
            ("RoleArn", &self.role),
            ("RoleSessionName", self.session.as_deref().unwrap_or("quorate-backup")),
            // The file is rotated, so it is read each time.
            ("WebIdentityToken", &read_token(&self.token_file)?),
        ]);
        let request =
            Request::post(sts).header("content-type", "application/x-www-form-urlencoded");
        let response = fetch(request, Some(&form))?;
        from_fields(&|name| element(&response, name))
    }
}

fn from_profile(profile: &Profile, sts: &str) -> Result<Credentials, String> {
    let mut settings = profile.read()?;
    let mut take = |name: &str| settings.remove(name);
    if let Some(role) = take("role_arn") {
        let token_file = take("web_identity_token_file").ok_or(
            "role_arn needs web_identity_token_file; for other roles use credential_process",
        )?;
        return WebIdentity { token_file, role, session: take("role_session_name") }
            .assume_role(sts);
    }
    if let Some((id, secret)) = take("aws_access_key_id").zip(take("aws_secret_access_key")) {
        return Ok(Credentials { id, secret, token: take("aws_session_token"), expires: None });
    }
    let command = take("credential_process")
        .ok_or("expected aws_access_key_id and aws_secret_access_key, or credential_process")?;
    match Command::new("sh").args(["-c", &command]).stderr(Stdio::inherit()).output() {
        Ok(output) if output.status.success() => {
            from_json(&String::from_utf8_lossy(&output.stdout))
        }
        Ok(output) => Err(format!("credential_process failed: {}", output.status)),
        Err(error) => Err(format!("cannot run credential_process: {error}")),
    }
}

fn from_json(text: &str) -> Result<Credentials, String> {
    let json: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
    from_fields(&|name| json[name].as_str().map(str::to_owned))
}

fn from_fields(field: &dyn Fn(&str) -> Option<String>) -> Result<Credentials, String> {
    let field = |name: &str| field(name).map(|value| value.trim().to_owned());
    let needed = |name| field(name).ok_or(format!("the response has no {name}"));
    Ok(Credentials {
        id: needed("AccessKeyId")?,
        secret: needed("SecretAccessKey")?,
        token: field("SessionToken").or_else(|| field("Token")),
        expires: field("Expiration").and_then(|time| time.parse().ok()),
    })
}

fn read_token(path: &str) -> Result<String, String> {
    let token = std::fs::read_to_string(path);
    token
        .map(|token| token.trim().to_owned())
        .map_err(|error| format!("cannot read {path}: {error}"))
}

fn fetch(request: Builder, body: Option<&str>) -> Result<String, String> {
    let url = request.uri_ref().map(ToString::to_string).unwrap_or_default();
    let config = agent_config(&url);
    // A proxy would see the credentials, or answer with those of its own machine.
    let config = if url.starts_with("https:") { config } else { config.proxy(None) };
    let agent = config.build().new_agent();
    let send = || -> Result<_, ureq::Error> {
        let mut response = match body {
            Some(body) => agent.run(request.body(body)?)?,
            None => agent.run(request.body(())?)?,
        };
        Ok((response.status(), response.body_mut().read_to_string()?))
    };
    match send().map_err(|error| format!("{url}: {error}"))? {
        (status, text) if status.is_success() => Ok(text),
        (status, text) => {
            Err(format!("{url} answers {status} {}", element(&text, "Message").unwrap_or_default()))
        }
    }
}
