//! Settings of Amazon's tools: environment variables, and a profile in `~/.aws/config` and
//! `~/.aws/credentials`.

use std::collections::BTreeMap;
use std::io::ErrorKind;

/// Looks up an environment variable.
pub(super) type Variable<'a> = dyn Fn(&str) -> Option<String> + 'a;

/// The selected profile. Its files are read again whenever credentials are renewed.
pub(super) struct Profile {
    pub(super) name: String,
    /// Paths and the profile's section in each. Later files take precedence.
    files: Vec<(String, String)>,
}

impl Profile {
    pub(super) fn new(variable: &Variable<'_>) -> Self {
        let name = variable("AWS_PROFILE").unwrap_or_else(|| "default".into());
        let path = |setting, file| {
            variable(setting).or_else(|| Some(format!("{}/.aws/{file}", variable("HOME")?)))
        };
        let config = path("AWS_CONFIG_FILE", "config");
        let files = [
            (config.clone().filter(|_| name == "default"), name.clone()),
            (config, format!("profile {name}")),
            (path("AWS_SHARED_CREDENTIALS_FILE", "credentials"), name.clone()),
        ];
        let files =
            files.into_iter().filter_map(|(path, section)| Some((path?, section))).collect();
        Self { name, files }
    }

    /// Its settings; none if there is no such profile.
    pub(super) fn read(&self) -> Result<BTreeMap<String, String>, String> {
        let mut settings = BTreeMap::new();
        for (path, section) in &self.files {
            match std::fs::read_to_string(path) {
                Ok(text) => settings.extend(read_section(&text, section)),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(format!("cannot read {path}: {error}")),
            }
        }
        Ok(settings)
    }
}

/// Nested settings, such as those below `s3 =`, are flattened.
fn read_section(text: &str, wanted: &str) -> Vec<(String, String)> {
    let (mut settings, mut is_wanted) = (Vec::new(), false);
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        if let Some((section, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_wanted = section.split_whitespace().eq(wanted.split_whitespace());
        } else if is_wanted
            && let Some((name, value)) = line.split_once('=')
            && !value.is_empty()
        {
            settings.push((name.trim().to_ascii_lowercase(), value.trim().to_owned()));
        }
    }
    settings
}
