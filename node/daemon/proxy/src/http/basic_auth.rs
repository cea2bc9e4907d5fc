//! HTTP basic authentication against htpasswd entries.

use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HeaderMap};
use md5::{Digest as _, Md5};
use parking_lot::{Mutex, MutexGuard};
use sha1::Sha1;
use starling_sorted::SortedSet;
use starling_wire::route::BasicAuth;
use subtle::ConstantTimeEq as _;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::http::reply::Reply;

/// Maximum number of passwords that are hashed at a time, which limits the CPU that wrong passwords can use.
const MAX_HASHING: usize = 1;
/// Maximum wait for a permit to hash a password.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of cached correct passwords.
const MAX_CACHED: usize = 1_024;
/// Maximum length of an `Authorization` header in bytes.
const MAX_HEADER: usize = 1_024;
const DEFAULT_REALM: &str = "restricted";

/// Verifies passwords. Browsers send the password with each request, so correct ones are cached.
pub(crate) struct Passwords {
    permits: Arc<Semaphore>,
    /// Digests of an htpasswd entry and its password.
    correct: Mutex<SortedSet<[u8; 32]>>,
}

impl Default for Passwords {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(MAX_HASHING)),
            correct: Mutex::default(),
        }
    }
}

impl Passwords {
    /// Returns the name of the request's user, or the response that asks for a password.
    pub(crate) async fn authenticate<'a>(
        &self,
        auth: &'a BasicAuth,
        headers: &HeaderMap,
    ) -> Result<&'a str, Reply> {
        let realm = auth.realm.as_deref().unwrap_or(DEFAULT_REALM);
        let refusal = || Reply::Unauthorized(realm.to_owned());
        let (user, password) = credentials(headers).ok_or_else(refusal)?;
        let mut entries = auth.users.iter().filter_map(|entry| entry.split_once(':'));
        let own = entries.clone().find(|(name, _)| name.as_bytes() == user);
        // An unknown user takes as long as a wrong password.
        let (name, hash) = own.or_else(|| entries.next()).ok_or_else(refusal)?;
        let key = cache_key(&[&user, hash.as_bytes(), &password]);
        let is_cached = || own.is_some() && self.correct().contains(&key);
        if is_cached() {
            return Ok(name);
        }
        let permit = timeout(PERMIT_TIMEOUT, Arc::clone(&self.permits).acquire_owned()).await;
        let Ok(Ok(permit)) = permit else {
            return Err(StatusCode::SERVICE_UNAVAILABLE.into());
        };
        // A page's requests arrive together.
        if is_cached() {
            return Ok(name);
        }
        let hash = hash.to_owned();
        // The thread holds the permit, because it continues when the client disconnects.
        let verified = starling_spawn::spawn_blocking(move || (verify(&password, &hash), permit));
        let (Ok((true, _permit)), Some(_)) = (verified.await, own) else {
            return Err(refusal());
        };
        let mut correct = self.correct();
        if correct.len() >= MAX_CACHED {
            correct.pop_first();
        }
        correct.insert(key);
        Ok(name)
    }

    fn correct(&self) -> MutexGuard<'_, SortedSet<[u8; 32]>> {
        self.correct.lock()
    }
}

fn cache_key(parts: &[&[u8]]) -> [u8; 32] {
    <sha2::Sha256 as sha2::Digest>::digest(parts.join(&b':')).into()
}

/// The user name and the password of a request.
fn credentials(headers: &HeaderMap) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let value = values.next().filter(|it| it.len() <= MAX_HEADER)?;
    let (scheme, encoded) = value.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") || values.next().is_some() {
        return None;
    }
    let decoded = BASE64.decode(encoded.trim().as_bytes()).ok()?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    Some((parts.next()?.to_vec(), parts.next()?.to_vec()))
}

fn verify(password: &[u8], hash: &str) -> bool {
    let computed = match hash.split('$').collect::<Vec<_>>()[..] {
        ["", variant @ ("apr1" | "1"), salt, _] => md5_crypt(password, variant, salt),
        [_] => format!("{{SHA}}{}", BASE64.encode(&Sha1::digest(password))),
        _ => return bcrypt::verify(password, hash).unwrap_or(false),
    };
    computed.as_bytes().ct_eq(hash.as_bytes()).into()
}

/// The MD5-based `crypt` of FreeBSD (variant `1`) and Apache (`apr1`).
fn md5_crypt(password: &[u8], variant: &str, salt: &str) -> String {
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    /// The order in which the digest's bytes are encoded.
    const GROUPS: [&[usize]; 6] = [
        &[0, 6, 12],
        &[1, 7, 13],
        &[2, 8, 14],
        &[3, 9, 15],
        &[4, 10, 5],
        &[11],
    ];
    let md5 = |parts: &[&[u8]]| -> [u8; 16] { Md5::digest(parts.concat()).into() };
    let mut text = format!("${variant}${salt}");
    let (salt, mut input) = (salt.as_bytes(), [password, text.as_bytes()].concat());
    let alternate = md5(&[password, salt, password]);
    input.extend(alternate.iter().cycle().take(password.len()));
    let mut length = password.len();
    while length > 0 {
        input.push(if length % 2 == 1 { 0 } else { password[0] });
        length /= 2;
    }
    let mut digest = md5(&[&input]);
    for round in 0..1_000 {
        let (first, last) = match round % 2 {
            0 => (&digest[..], password),
            _ => (password, &digest[..]),
        };
        let salt = if round % 3 == 0 { &[][..] } else { salt };
        let middle = if round % 7 == 0 { &[][..] } else { password };
        digest = md5(&[first, salt, middle, last]);
    }
    text.push('$');
    for group in GROUPS {
        let bytes = group.iter().map(|at| usize::from(digest[*at]));
        let bits = bytes.fold(0, |bits, byte| (bits << 8) | byte);
        text.extend((0..=group.len()).map(|at| char::from(ALPHABET[(bits >> (6 * at)) & 63])));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hashes_of_htpasswd_and_openssl_are_verified() {
        for (password, hash) in [
            (
                "secret",
                "$2y$04$9GgiLuqhzuJKH7oY4kpTOuklATRs7lBR5seruVHgjJibAFJ3VNZpi",
            ),
            ("secret", "$apr1$ogMhVPUo$Py9GVDuPs0bWcDQ4QDZpU."),
            (
                "a password of more than sixteen bytes",
                "$apr1$8TAHgrDh$yAnZ/9Yz1G/KqGu1HjDxV0",
            ),
            ("secret", "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="),
            ("secret", "$1$rEbpurPa$ThmhJenOo817NXFgeGPYV1"),
        ] {
            assert!(verify(password.as_bytes(), hash), "{hash}");
            assert!(!verify(b"other", hash) && !verify(b"", hash), "{hash}");
        }
        assert!(!verify(b"plain", "plain"));
    }
}
