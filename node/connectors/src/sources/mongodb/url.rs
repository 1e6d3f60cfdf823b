//! Connection strings as people paste them. Errors never quote one.

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// Characters that an escaped name or password does not have.
const RESERVED: [char; 7] = [':', '/', '?', '#', '[', ']', '@'];
/// What Atlas shows in place of the password.
const PLACEHOLDERS: [&str; 2] = ["<db_password>", "<password>"];
/// Options whose value may contain `@`. Elsewhere that ends a login.
const FREE_TEXT: [&str; 5] = [
    "appname",
    "authmechanismproperties",
    "readpreferencetags",
    "tlscafile",
    "tlscertificatekeyfile",
];
/// Beginnings of options that tune other clients, and that the driver would refuse.
const IGNORED: [&str; 9] = [
    "3t.",
    "compressors=",
    "maxlifetimems=",
    "serverselectiontryonce=",
    "timeoutms=",
    "usenewurlparser=",
    "useunifiedtopology=",
    "uuidrepresentation=",
    "waitqueuemultiple=",
];

struct Parts<'a> {
    scheme: &'a str,
    /// `USER` or `USER:PASSWORD`.
    login: Option<&'a str>,
    rest: &'a str,
}

/// Checks `url` as an export file has it, unless it contains a reference.
pub(super) fn check_written(url: &str) -> Result<(), &'static str> {
    if !url.contains("${") && split(url)?.login.is_some_and(|login| login.contains(['/', '?'])) {
        // Elsewhere it would not be recognized as a password, and so not be hidden.
        return Err("write a password with / or ? in `url` as ${env:NAME} or ${file:PATH}");
    }
    Ok(())
}

/// `url` as the driver takes it, with `login` (user and password) in place of its own.
pub(super) fn normalize(url: &str, login: Option<[String; 2]>) -> Result<String, &'static str> {
    let Parts { scheme, login: own, rest } = split(url)?;
    let rest = without_ignored(rest);
    let own = own.map(|login| login.splitn(2, ':').map(unescaped).collect());
    let Some(login) = login.map(Vec::from).or(own) else { return Ok(format!("{scheme}://{rest}")) };
    if login.iter().any(|part| PLACEHOLDERS.contains(&part.as_str())) {
        return Err("`url` still has a placeholder in angle brackets; put the password there");
    }
    let login = login.iter().map(|part| utf8_percent_encode(part, NON_ALPHANUMERIC).to_string());
    Ok(format!("{scheme}://{}@{rest}", Vec::from_iter(login).join(":")))
}

fn without_ignored(rest: &str) -> String {
    let Some((start, options)) = rest.split_once('?') else { return rest.to_owned() };
    let is_ignored = |option: &str| IGNORED.iter().any(|it| option.to_lowercase().starts_with(it));
    let kept = options.split('&').filter(|option| !option.is_empty() && !is_ignored(option));
    format!("{start}?{}", Vec::from_iter(kept).join("&"))
}

fn split(url: &str) -> Result<Parts<'_>, &'static str> {
    let parts = url.trim().trim_matches(['"', '\'']).split_once("://");
    let Some((scheme @ ("mongodb" | "mongodb+srv"), rest)) = parts else {
        return Err("`url` must begin with mongodb:// or mongodb+srv://");
    };
    if rest.to_lowercase().contains("tlscertificatekeyfilepassword=") {
        return Err(
            "`url` has a password for a key file; decrypt the key with `openssl pkey` instead",
        );
    }
    let is_option = |text: &str| {
        let name = text.split('=').next().unwrap_or_default().to_lowercase();
        !text.contains('@') || FREE_TEXT.contains(&name.as_str())
    };
    // Both a password and an option may contain `@`. Options follow hosts, which have no other signs.
    let begins_with_hosts = |text: &str| {
        let (start, options) = text.split_once('?').unwrap_or((text, ""));
        let hosts = start.split('/').next().unwrap_or_default();
        let is_port = |port: &str| port.parse::<u16>().is_ok() || port.ends_with(']');
        hosts.split(',').all(|host| host.rsplit_once(':').is_none_or(|(_, port)| is_port(port)))
            && !start.contains('@')
            && options.split('&').all(is_option)
    };
    let mut starts = [0].into_iter().chain(rest.match_indices('@').map(|(at, _)| at + 1));
    let start = starts.find(|start| begins_with_hosts(&rest[*start..]));
    let (login, rest) = rest.split_at(start.ok_or("`url` has no valid HOST or HOST:PORT")?);
    Ok(Parts { scheme, login: login.strip_suffix('@'), rest })
}

/// Text that cannot be the result of escaping stands for itself.
fn unescaped(text: &str) -> String {
    let is_escape = |after: &str| after.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let is_escaped = !text.contains(RESERVED) && text.split('%').skip(1).all(is_escape);
    let decoded = percent_decode_str(text).decode_utf8().ok().filter(|_| is_escaped);
    decoded.map_or_else(|| text.to_owned(), String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_taken_escaped_or_not() {
        for (written, escaped) in [
            ("p%40ss", "p%40ss"),
            ("p@ss", "p%40ss"),
            ("100%", "100%25"),
            ("%é", "%25%C3%A9"),
            ("%ff", "%25ff"),
            ("p@ss?w=1", "p%40ss%3Fw%3D1"),
            ("123?w=1", "123%3Fw%3D1"),
            ("12/3", "12%2F3"),
            ("a?b=c:%41", "a%3Fb%3Dc%3A%2541"),
        ] {
            let url = |password| format!("mongodb://u:{password}@a:1,[::1]/x?appName=me@home");
            assert_eq!(normalize(&url(written), None), Ok(url(escaped)));
        }
    }

    #[test]
    fn what_surrounds_a_string_is_dropped_and_mistakes_are_named() {
        let atlas = " \"mongodb+srv://u:<db_password>@c.example/?w=majority\"\r\n";
        assert!(normalize(atlas, None).unwrap_err().contains("placeholder"));
        let login = Some(["me", "%41"].map(str::to_owned));
        assert_eq!(
            normalize(atlas, login).unwrap(),
            "mongodb+srv://me:%2541@c.example/?w=majority"
        );
        let tuned = "mongodb://a/?compressors=zstd&tls=true&3t.uriVersion=3&timeoutMS=5&";
        assert_eq!(normalize(tuned, None).unwrap(), "mongodb://a/?tls=true");
        let key = check_written("mongodb://a/?tlsCertificateKeyFilePassword=x");
        assert!(key.unwrap_err().contains("openssl"));
        let anonymous = "mongodb://a:1/?appName=me@home";
        assert_eq!(normalize(anonymous, None).unwrap(), anonymous);
        assert!(normalize("localhost:27017", None).unwrap_err().contains("mongodb://"));
        assert!(normalize("mongodb://u:secret", None).unwrap_err().contains("HOST"));
        assert!(check_written("mongodb://u:a/b@host").unwrap_err().contains("${env:"));
    }
}
