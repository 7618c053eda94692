//! Credentials, from a URL or the environment.

use crate::environment;
use std::fmt;

/// A user and its password.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    user: String,
    password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.user)
    }
}

impl Login {
    /// Without a `user`, this is the default one.
    pub fn new(user: Option<String>, password: String) -> Self {
        Self {
            user: user.filter(|it| !it.is_empty()).unwrap_or_else(|| "default".into()),
            password,
        }
    }

    /// Splits `redis://[[USER]:]PASSWORD@HOST` into the plain URL and the login.
    pub fn take_from(url: &str) -> Result<(String, Option<Self>), &'static str> {
        let parts =
            url.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?)));
        let Some((scheme, (login, host))) = parts else { return Ok((url.into(), None)) };
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        let decode =
            |text| environment::percent_decoded(text).ok_or("write a % in a URL's login as %25");
        Ok((format!("{scheme}://{host}"), Some(Self::new(Some(decode(user)?), decode(password)?))))
    }

    /// Reads the password from this variable. The user defaults to `QUORATE_USER`.
    pub fn from_variable(name: &str, user: Option<String>) -> Option<Self> {
        let password = environment::without_line_end(&std::env::var(name).ok()?).to_owned();
        let user = user.or_else(|| environment::variable("QUORATE_USER"));
        // A user with `nopass` logs in with any password, the empty one included.
        (user.is_some() || !password.is_empty()).then(|| Self::new(user, password))
    }

    /// Returns the user's name.
    pub fn user(&self) -> &str {
        &self.user
    }

    pub(crate) fn words(&self) -> [&str; 3] {
        ["AUTH", &self.user, &self.password]
    }
}
