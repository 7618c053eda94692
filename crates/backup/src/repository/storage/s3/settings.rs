//! The settings of Amazon's tools: environment variables, then a profile in `~/.aws/config` and
//! `~/.aws/credentials`. `object_store` reads no profiles, and knows only Amazon's main domain.

use quorate_base::units::boolean;
use quorate_client::text_file::{self, Content};
use std::collections::BTreeMap;

/// The size of a profile's or a token's file.
/// At the bound: an error.
pub(super) const FILE_BYTES_MAX: u64 = 16 << 20;

/// The start of a region's name, its domain, and its dual-stack domain for services other than S3.
/// From `partitions.json` of botocore; the first match applies.
const PARTITIONS: [(&str, &str, &str); 7] = [
    ("cn-", "amazonaws.com.cn", "api.amazonwebservices.com.cn"),
    ("eusc-", "amazonaws.eu", "api.amazonwebservices.eu"),
    ("us-iso-", "c2s.ic.gov", "api.aws.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov", "api.aws.scloud"),
    ("eu-isoe-", "cloud.adc-e.uk", "api.cloud-aws.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov", "api.aws.hci.ic.gov"),
    ("", "amazonaws.com", "api.aws"),
];

/// Looks up an environment variable.
pub(super) type Variable<'a> = dyn Fn(&str) -> Option<String> + 'a;

/// The values of a profile. A nested one, such as `endpoint_url` below `s3 =`, is `s3.endpoint_url`.
pub(super) type Values = BTreeMap<String, String>;

pub(super) struct Settings<'a> {
    variable: &'a Variable<'a>,
    pub(super) profile: Profile,
    /// An unreadable profile matters only if the credentials are in it.
    pub(super) values: Result<Values, String>,
}

/// The selected profile.
#[derive(Clone, Debug, Default)]
pub(super) struct Profile {
    pub(super) name: String,
    config: Option<String>,
    credentials: Option<String>,
}

impl<'a> Settings<'a> {
    pub(super) fn new(variable: &'a Variable<'a>) -> Self {
        let bare = Self { variable, profile: Profile::default(), values: Ok(Values::new()) };
        let path = |name, file| {
            bare.variable(name).or_else(|| Some(format!("{}/.aws/{file}", bare.variable("HOME")?)))
        };
        let profile = Profile {
            name: bare.variable("AWS_PROFILE").unwrap_or_else(|| "default".into()),
            config: path("AWS_CONFIG_FILE", "config"),
            credentials: path("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
        };
        Self { variable, values: profile.read(), profile }
    }

    pub(super) fn variable(&self, name: &str) -> Option<String> {
        (self.variable)(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    }

    pub(super) fn region(&self) -> String {
        self.get(&["AWS_REGION", "AWS_DEFAULT_REGION"], "s3", "region")
            .unwrap_or("us-east-1".into())
    }

    pub(super) fn ca_bundle(&self) -> Option<String> {
        self.get(&["AWS_CA_BUNDLE"], "s3", "ca_bundle")
    }

    /// The URL of a bucket, without a slash at its end.
    pub(super) fn bucket_url(&self, bucket: &str) -> Result<String, String> {
        let given = self.given_endpoint("s3");
        let style = self.get(&["AWS_S3_ADDRESSING_STYLE"], "s3", "addressing_style");
        let is_virtual = match style.as_deref() {
            Some("virtual") => true,
            Some("path") => false,
            // Other providers rarely have a host name per bucket, and wildcard certificates do not
            // match names with dots.
            None | Some("auto") => given.is_none() && !bucket.contains('.'),
            Some(other) => {
                return Err(format!(
                    "invalid addressing style '{other}': expected path, virtual or auto"
                ));
            }
        };
        let endpoint = self.endpoint("s3")?;
        let Some((scheme @ ("http" | "https"), rest)) = endpoint.split_once("://") else {
            return Err(format!(
                "AWS_ENDPOINT_URL must begin with http:// or https://: {endpoint}"
            ));
        };
        let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        // The library signs the host in lower case and without the default port.
        let port = if scheme == "http" { ":80" } else { ":443" };
        let host = host.strip_suffix(port).unwrap_or(host).to_ascii_lowercase();
        Ok(if is_virtual {
            format!("{scheme}://{}.{host}{path}", bucket.to_ascii_lowercase())
        } else {
            format!("{scheme}://{host}{path}/{bucket}")
        })
    }

    /// The URL of `s3` or `sts`, without a slash at its end.
    pub(super) fn endpoint(&self, service: &str) -> Result<String, String> {
        if let Some(given) = self.given_endpoint(service) {
            return Ok(given.trim_end_matches('/').to_owned());
        }
        let switch = |variable, name| match self.get(&[variable], service, name) {
            Some(text) => boolean(&text).ok_or(format!("{variable} must be true or false: {text}")),
            None => Ok(false),
        };
        let is_fips = switch("AWS_USE_FIPS_ENDPOINT", "use_fips_endpoint")?;
        let is_dual = switch("AWS_USE_DUALSTACK_ENDPOINT", "use_dualstack_endpoint")?;
        let region = self.region();
        let partition = PARTITIONS.iter().find(|(start, ..)| region.starts_with(start));
        let (_, domain, dual_domain) = partition.expect("the last partition has every region");
        // The only STS of GovCloud meets FIPS.
        let is_implied = service == "sts" && !is_dual && region.starts_with("us-gov-");
        let fips = if is_fips && !is_implied { "-fips" } else { "" };
        Ok(match (is_dual, service) {
            (true, "s3") => format!("https://s3{fips}.dualstack.{region}.{domain}"),
            (true, _) => format!("https://{service}{fips}.{region}.{dual_domain}"),
            (false, _) => format!("https://{service}{fips}.{region}.{domain}"),
        })
    }

    fn given_endpoint(&self, service: &str) -> Option<String> {
        let own = format!("AWS_ENDPOINT_URL_{}", service.to_ascii_uppercase());
        self.get(&[&own, "AWS_ENDPOINT_URL"], service, "endpoint_url")
    }

    fn get(&self, variables: &[&str], service: &str, name: &str) -> Option<String> {
        variables.iter().find_map(|variable| self.variable(variable)).or_else(|| {
            let values = self.values.as_ref().ok()?;
            values.get(&format!("{service}.{name}")).or(values.get(name)).cloned()
        })
    }
}

impl Profile {
    /// Its values, with those of its `services` section; none if there is no such profile.
    pub(super) fn read(&self) -> Result<Values, String> {
        let config = read_file(self.config.as_deref())?;
        let mut values = Values::new();
        if self.name == "default" {
            values.extend(section(&config, "default"));
        }
        values.extend(section(&config, &format!("profile {}", self.name)));
        values.extend(section(&read_file(self.credentials.as_deref())?, &self.name));
        if let Some(services) = values.get("services") {
            values.extend(section(&config, &format!("services {services}")));
        }
        Ok(values)
    }
}

fn read_file(path: Option<&str>) -> Result<String, String> {
    let Some(path) = path else { return Ok(String::new()) };
    match text_file::read(path.as_ref(), FILE_BYTES_MAX, Content::Text) {
        Err(error) if error.is_missing() => Ok(String::new()),
        read => read.map_err(|error| format!("cannot read {path}: {error}")),
    }
}

fn section(text: &str, wanted: &str) -> Values {
    let (mut values, mut is_wanted) = (Values::new(), false);
    // The last name without a value, and its indentation.
    let mut parent: Option<(String, usize)> = None;
    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        let indent = line.len() - line.trim_start().len();
        if let Some((name, _)) = line.trim().strip_prefix('[').and_then(|it| it.split_once(']')) {
            (is_wanted, parent) = (name.split_whitespace().eq(wanted.split_whitespace()), None);
        } else if is_wanted && let Some((name, value)) = line.split_once('=') {
            parent.take_if(|(_, outer)| indent <= *outer);
            match (name.trim().to_ascii_lowercase(), value.trim(), &parent) {
                (name, "", None) => parent = Some((name, indent)),
                (name, value, None) => drop(values.insert(name, value.into())),
                (_, "", Some(_)) => {}
                (name, value, Some((outer, _))) => {
                    values.insert(format!("{outer}.{name}"), value.into());
                }
            }
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the URLs of the bucket `shop` and of STS. `variables` are `NAME=value` without `AWS_`.
    fn urls(variables: &str, config: &str) -> Result<[String; 2], String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, config).unwrap();
        let all = format!("{variables} CONFIG_FILE={}", file.path().display());
        let variable = |name: &str| {
            let start = format!("{}=", name.strip_prefix("AWS_")?);
            all.split(' ').find_map(|it| it.strip_prefix(&start)).map(str::to_owned)
        };
        let settings = Settings::new(&variable);
        Ok([settings.bucket_url("shop")?, settings.endpoint("sts")?])
    }

    #[test]
    fn amazon_has_the_hosts_that_its_tools_use() {
        for (variables, s3, sts) in [
            ("", "s3.us-east-1.amazonaws.com", "sts.us-east-1.amazonaws.com"),
            ("REGION=cn-a-1", "s3.cn-a-1.amazonaws.com.cn", "sts.cn-a-1.amazonaws.com.cn"),
            ("REGION=eusc-de-a-1", "s3.eusc-de-a-1.amazonaws.eu", "sts.eusc-de-a-1.amazonaws.eu"),
            (
                "REGION=r USE_FIPS_ENDPOINT=true",
                "s3-fips.r.amazonaws.com",
                "sts-fips.r.amazonaws.com",
            ),
            (
                "REGION=r USE_DUALSTACK_ENDPOINT=True",
                "s3.dualstack.r.amazonaws.com",
                "sts.r.api.aws",
            ),
            (
                "REGION=us-gov-a-1 USE_FIPS_ENDPOINT=true",
                "s3-fips.us-gov-a-1.amazonaws.com",
                "sts.us-gov-a-1.amazonaws.com",
            ),
        ] {
            let expected = [format!("https://shop.{s3}"), format!("https://{sts}")];
            assert_eq!(urls(variables, ""), Ok(expected));
        }
        assert!(urls("USE_FIPS_ENDPOINT=maybe", "").unwrap_err().contains("true or false"));
    }

    #[test]
    fn other_providers_have_the_bucket_in_the_path() {
        for (variables, expected) in [
            ("ENDPOINT_URL_S3=https://S3.example:443/", "https://s3.example/shop"),
            ("ENDPOINT_URL=http://localhost:9000/x", "http://localhost:9000/x/shop"),
            (
                "ENDPOINT_URL=https://s3.example S3_ADDRESSING_STYLE=virtual",
                "https://shop.s3.example",
            ),
        ] {
            assert_eq!(urls(variables, "").unwrap()[0], expected);
        }
    }

    #[test]
    fn a_variable_precedes_a_services_section_which_precedes_the_profile() {
        let config = "\u{feff}[default]\r\ns3 =\r\n  addressing_style = virtual\r\nservices = own\r\n\
                      endpoint_url = http://all\r\n\
                      [services own]\r\ns3 = \r\n  endpoint_url = http://s3\r\n\
                      sqs =\r\n  endpoint_url = http://sqs\r\n";
        assert_eq!(urls("", config).unwrap(), ["http://shop.s3", "http://all"]);
        assert_eq!(urls("ENDPOINT_URL=http://v", config).unwrap(), ["http://shop.v", "http://v"]);
    }
}
