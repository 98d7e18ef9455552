//! The value of `--endpoint`.

use std::str::FromStr;

use clap::ArgMatches;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use stator_client::{Endpoint, InvalidEndpoint};

/// One endpoint, or several separated by commas.
#[derive(Clone, Debug)]
pub(crate) struct Endpoints(pub(crate) Vec<Endpoint>);

impl FromStr for Endpoints {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, InvalidEndpoint> {
        // Don't split a single endpoint whose password contains commas.
        if text.split_once('@').is_some_and(|(_, address)| !address.contains([',', '@']))
            && let Ok(endpoint) = text.parse()
        {
            return Ok(Self(vec![endpoint]));
        }
        text.split(',').map(|text| text.trim().parse()).collect::<Result<_, _>>().map(Self)
    }
}

/// Refuses credentials in the URL of `--endpoint`, where every account can read them. A variable may have them.
pub(super) fn refuse_passwords(matches: &ArgMatches) -> Result<(), clap::Error> {
    let mut values = matches.try_get_raw("endpoint").ok().flatten().into_iter().flatten();
    if values.any(|value| value.as_encoded_bytes().contains(&b'@'))
        && matches.value_source("endpoint") == Some(ValueSource::CommandLine)
    {
        let text = "--endpoint has a password or token, which other accounts can see in the list of processes: \
                    put it in STATOR_PASSWORD and name the user with --user, or use STATOR_TOKEN\n";
        return Err(clap::Error::raw(ErrorKind::ValueValidation, text));
    }
    matches.subcommand().map_or(Ok(()), |(_, matches)| refuse_passwords(matches))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_on_commas_except_in_single_endpoint_password() {
        for (text, expected) in [
            ("http://a:1", "a:1"),
            ("http://a:1, https://b,:3", "a:1 b:443 127.0.0.1:3"),
            ("http://ann:1,2@a:1", "a:1"),
            ("http://a:1,http://ann:x@b:2", "a:1 b:2"),
            ("ann:x@a:1,ann:x@b:2", "a:1 b:2"),
        ] {
            let Endpoints(endpoints) = text.parse().expect("valid");
            let addresses: Vec<_> = endpoints.iter().map(Endpoint::authority).collect();
            assert_eq!(addresses.join(" "), expected, "{text}");
        }
        for text in ["", ",", "http://a:1,", "http://a:1,b", "a,b:2"] {
            assert!(text.parse::<Endpoints>().is_err(), "{text}");
        }
    }
}
