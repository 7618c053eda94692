//! Chooses the source of credentials.
//!
//! The sources have the names and the order of Amazon's tools, with one difference: a metadata address
//! is contacted only if a variable asks for it. So `object_store` is never left to choose. It
//! implements web identities and instance roles. It has no profiles, and only some forms of container
//! roles, so those two are read here.

use super::failure::Failure;
use super::settings::{FILE_BYTES_MAX, Profile, Settings};
use super::transport::{FIRST_TRIES_MAX, PAUSE, Transport};
use jiff::{SignedDuration, Timestamp};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, StaticCredentialProvider};
use quorate_client::text_file::{self, Content};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use ureq::http::Request;

/// Credentials without an expiry are read again this often, as their file may have been replaced.
const RELOAD: SignedDuration = SignedDuration::from_mins(5);

/// The pause after a failed renewal, while the old credentials are still valid.
const RETRY: SignedDuration = SignedDuration::from_secs(10);

pub(super) enum Credentials {
    /// From the environment.
    Fixed(AwsCredentialProvider),
    Role(Arc<Role>),
    Cached(Arc<Cache>),
}

/// A provider of the library, which renews credentials when they expire, but cannot be told to forget them.
#[derive(Debug)]
pub(super) struct Role {
    client: AmazonS3Builder,
    provider: Mutex<Option<AwsCredentialProvider>>,
}

/// Keeps the credentials of a source for half of their lifetime.
pub(super) struct Cache {
    source: Source,
    /// With the time to renew them.
    kept: Mutex<Option<(Issued, Timestamp)>>,
}

enum Source {
    Profile(Profile),
    /// ECS task roles and EKS Pod Identity.
    Container {
        transport: Transport,
        url: String,
        token: Option<String>,
        file: Option<String>,
    },
}

#[derive(Clone)]
struct Issued {
    credential: Arc<AwsCredential>,
    expires: Option<Timestamp>,
}

impl Credentials {
    /// Sends nothing yet.
    pub(super) fn choose(settings: &Settings<'_>) -> Result<Self, String> {
        let variable = |name| settings.variable(name);
        let needed = |name| variable(name).ok_or(format!("{name} is not set"));
        let cached = |source| Self::Cached(Arc::new(Cache { source, kept: Mutex::default() }));
        if let Some(key_id) = variable("AWS_ACCESS_KEY_ID") {
            let secret_key = needed("AWS_SECRET_ACCESS_KEY")?;
            let fixed = AwsCredential { key_id, secret_key, token: variable("AWS_SESSION_TOKEN") };
            return Ok(Self::Fixed(Arc::new(StaticCredentialProvider::new(fixed))));
        }
        if let Some(file) = variable("AWS_WEB_IDENTITY_TOKEN_FILE") {
            let (role, session) = (needed("AWS_ROLE_ARN")?, variable("AWS_ROLE_SESSION_NAME"));
            return Self::web_identity(settings, file, role, session);
        }
        // An unreadable or misspelt profile must not lead to the machine's role.
        let values = settings.values.as_ref()?;
        let value = |name: &str| values.get(name).cloned();
        let profile = &settings.profile.name;
        if let Some(role) = value("role_arn") {
            let file = value("web_identity_token_file").ok_or(format!(
                "profile '{profile}': role_arn needs web_identity_token_file; for other roles use \
                 credential_process"
            ))?;
            return Self::web_identity(settings, file, role, value("role_session_name"));
        }
        let names = ["aws_access_key_id", "credential_process", "sso_role_name"];
        if names.into_iter().any(|name| value(name).is_some())
            || values.is_empty() && variable("AWS_PROFILE").is_some()
        {
            return Ok(cached(Source::Profile(settings.profile.clone())));
        }
        let path = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
        let url = path.map(|path| format!("http://169.254.170.2{path}"));
        if let Some(url) = url.or_else(|| variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
            let transport = Transport::to_issuer(&url, settings)?;
            let token = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN");
            let file = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
            return Ok(cached(Source::Container { transport, url, token, file }));
        }
        let is_disabled =
            variable("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true"));
        if !is_disabled && let Some(url) = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
            let client = Transport::to_issuer(&url, settings)?.client();
            return Ok(Self::role(client.with_metadata_endpoint(url.trim_end_matches('/'))));
        }
        Err(format!(
            "no credentials: AWS_ACCESS_KEY_ID is not set, nor AWS_WEB_IDENTITY_TOKEN_FILE, and \
             profile '{profile}' has none. For an instance role set AWS_EC2_METADATA_SERVICE_ENDPOINT"
        ))
    }

    fn web_identity(
        settings: &Settings<'_>,
        token_file: String,
        role: String,
        session: Option<String>,
    ) -> Result<Self, String> {
        use AmazonS3ConfigKey::{RoleArn, RoleSessionName, StsEndpoint, WebIdentityTokenFile};
        let url = settings.endpoint("sts")?;
        let client = Transport::to_issuer(&url, settings)?
            .client()
            .with_config(WebIdentityTokenFile, token_file)
            .with_config(RoleArn, role)
            .with_config(RoleSessionName, session.unwrap_or("quorate-backup".into()))
            .with_config(StsEndpoint, url);
        Ok(Self::role(client))
    }

    fn role(client: AmazonS3Builder) -> Self {
        // The library hands out its providers only as part of a client.
        let client = client.with_bucket_name("unused");
        Self::Role(Arc::new(Role { client, provider: Mutex::default() }))
    }

    pub(super) fn provider(&self) -> AwsCredentialProvider {
        match self {
            Self::Fixed(provider) => Arc::clone(provider),
            Self::Role(role) => role.clone(),
            Self::Cached(cache) => cache.clone(),
        }
    }

    /// Whether only a restart can replace them.
    pub(super) fn is_fixed(&self) -> bool {
        matches!(self, Self::Fixed(_))
    }

    /// The storage has rejected the credentials. Returns whether the next request loads new ones.
    pub(super) fn forget(&self) -> bool {
        match self {
            Self::Fixed(_) => return false,
            Self::Role(role) => {
                *role.provider.lock().unwrap_or_else(PoisonError::into_inner) = None;
            }
            Self::Cached(cache) => {
                *cache.kept.lock().unwrap_or_else(PoisonError::into_inner) = None;
            }
        }
        true
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Role {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let provider = match &mut *self.provider.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(provider) => Arc::clone(provider),
            none => Arc::clone(none.insert(Arc::clone(self.client.clone().build()?.credentials()))),
        };
        provider.get_credential().await
    }
}

impl Cache {
    pub(super) fn get(&self, now: Timestamp) -> Result<Arc<AwsCredential>, Failure> {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((issued, _)) = kept.as_ref().filter(|(_, renew_at)| now < *renew_at) {
            return Ok(Arc::clone(&issued.credential));
        }
        let (wait, issued) = match (self.source.load(), kept.take()) {
            (Ok(new), _) => (new.expires.map_or(RELOAD, |at| at.duration_since(now) / 2), new),
            (Err(_), Some((old, _))) if old.expires.is_none_or(|at| now < at) => (RETRY, old),
            (Err(failure), _) => return Err(failure),
        };
        *kept = Some((issued.clone(), now + wait));
        Ok(issued.credential)
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Cache {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut tries = 1;
        loop {
            match self.get(Timestamp::now()) {
                Ok(credential) => return Ok(credential),
                Err(failure) if failure.is_transient() && tries < FIRST_TRIES_MAX => {}
                Err(it) => {
                    return Err(object_store::Error::Generic { store: "S3", source: it.into() });
                }
            }
            tokio::time::sleep(PAUSE * tries).await;
            tries += 1;
        }
    }
}

impl std::fmt::Debug for Cache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Cache")
    }
}

impl Source {
    fn load(&self) -> Result<Issued, Failure> {
        match self {
            Self::Profile(profile) => from_profile(profile).map_err(|why| {
                Failure::NoCredentials(format!("profile '{}': {why}", profile.name))
            }),
            Self::Container { transport, url, token, file } => {
                let invalid = |why| Failure::NoCredentials(format!("{url}: {why}"));
                let mut request = Request::get(url);
                // The file is rotated, so it is read each time.
                let from_file = file.as_deref().map(read_token).transpose()?;
                if let Some(token) = from_file.as_ref().or(token.as_ref()) {
                    request = request.header("authorization", token);
                }
                let request = request.body(&b""[..]).map_err(|it| invalid(it.to_string()))?;
                from_json(transport.send(request)?.body()).map_err(invalid)
            }
        }
    }
}

fn from_profile(profile: &Profile) -> Result<Issued, String> {
    let mut values = profile.read()?;
    let mut take = |name: &str| values.remove(name);
    if let Some((key_id, secret_key)) = take("aws_access_key_id").zip(take("aws_secret_access_key"))
    {
        let credential = AwsCredential { key_id, secret_key, token: take("aws_session_token") };
        return Ok(Issued { credential: credential.into(), expires: None });
    }
    let command = take("credential_process")
        .ok_or("expected aws_access_key_id and aws_secret_access_key, or credential_process")?;
    match Command::new("sh").args(["-c", &command]).stderr(Stdio::inherit()).output() {
        Ok(output) if output.status.success() => from_json(&output.stdout),
        Ok(output) => Err(format!("credential_process failed: {}", output.status)),
        Err(error) => Err(format!("cannot run credential_process: {error}")),
    }
}

/// Its errors quote nothing, since the text has secrets.
fn from_json(text: &[u8]) -> Result<Issued, String> {
    let json: serde_json::Value = serde_json::from_slice(text).unwrap_or_default();
    let field = |name: &str| json[name].as_str().map(|value| value.trim().to_owned());
    let needed = |name| field(name).ok_or(format!("the response has no {name}"));
    let credential = AwsCredential {
        key_id: needed("AccessKeyId")?,
        secret_key: needed("SecretAccessKey")?,
        token: field("SessionToken").or_else(|| field("Token")),
    };
    let expires = field("Expiration").and_then(|time| time.parse().ok());
    Ok(Issued { credential: credential.into(), expires })
}

fn read_token(path: &str) -> Result<String, Failure> {
    match text_file::read(path.as_ref(), FILE_BYTES_MAX, Content::Text) {
        Ok(token) => Ok(token.trim().to_owned()),
        Err(error) => Err(Failure::NoCredentials(format!("cannot read {path}: {error}"))),
    }
}
