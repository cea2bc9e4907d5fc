//! This node's account with the CA.

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use instant_acme::{
    Account, AccountBuilder, AccountCredentials, Error, ExternalAccountKey, Key, NewAccount,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::web::{Web, other};
use super::{Authority, problem_type};

/// The contents of the account file.
#[derive(Serialize, Deserialize)]
struct StoredAccount {
    #[serde(flatten)]
    credentials: AccountCredentials,
    /// The contact address that the CA has. Versions before 0.3.0 did not store it.
    #[serde(default)]
    contact: Option<String>,
}

fn builder(web: &Web) -> AccountBuilder {
    Account::builder_with_http(Box::new(web.clone()))
}

impl Authority {
    /// The stored account, or else a new one.
    pub(super) async fn account(&self, web: &Web) -> Result<Account, Error> {
        let Some(stored) = self.load() else {
            return self.register(web).await;
        };
        let account = builder(web).from_credentials(stored.credentials).await?;
        // A contact that the CA rejects must not block renewals.
        if stored.contact != self.contact
            && let Err(error) = self.send_contact(&account).await
        {
            tracing::warn!(%error, "cannot update the contact address of the ACME account");
        }
        Ok(account)
    }

    /// Sends the contact address if the stored account has another one. After a failure, the next order retries.
    pub(crate) async fn update_contact(self) {
        if self.load().is_some_and(|it| it.contact != self.contact) {
            let _ = self.account(&Web::default()).await;
        }
    }

    async fn send_contact(&self, account: &Account) -> Result<(), Error> {
        let url = self.contact_url();
        account.update_contacts(url.as_deref().as_slice()).await?;
        self.load().map_or(Ok(()), |it| self.save(it.credentials))
    }

    /// Creates an account, and replaces the stored one.
    pub(super) async fn register(&self, web: &Web) -> Result<Account, Error> {
        let (url, binding) = (
            self.contact_url(),
            self.binding()?
                .map(|(id, key)| ExternalAccountKey::new(id, &key)),
        );
        let contact = url.as_deref();
        let request = NewAccount {
            contact: contact.as_slice(),
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let created = builder(web).create(&request, self.directory.clone(), binding.as_ref());
        let (account, credentials) = created.await.map_err(|error| match problem_type(&error) {
            Some("externalAccountRequired") => other(format!("{error}; set acme_eab_file")),
            _ => error,
        })?;
        self.save(credentials)?;
        Ok(account)
    }

    /// Whether a request failed because the CA no longer has the account. A reinstalled CA may have given the account's
    /// URL to another key, and then only rejects the signature. A lookup by key settles that.
    pub(super) async fn is_account_lost(&self, web: &Web, error: &Error) -> bool {
        let is_unknown = |error: &Error| problem_type(error) == Some("accountDoesNotExist");
        if !matches!(problem_type(error), Some("malformed" | "unauthorized")) {
            return is_unknown(error);
        }
        let der = self
            .load()
            .map(|it| it.credentials.private_key().clone_key());
        let key =
            der.and_then(|der| Some((Key::from_pkcs8_der(der.clone_key()).ok()?, der.into())));
        let Some(key) = key else {
            return false;
        };
        let found = builder(web).from_key(key, self.directory.clone()).await;
        found.is_err_and(|error| is_unknown(&error))
    }

    fn contact_url(&self) -> Option<String> {
        self.contact.as_ref().map(|to| format!("mailto:{to}"))
    }

    pub(super) fn binding(&self) -> Result<Option<(String, Vec<u8>)>, Error> {
        let Some(path) = &self.eab_file else {
            return Ok(None);
        };
        let invalid = |cause: &str| other(format!("acme_eab_file {}: {cause}", path.display()));
        let text = crate::certificates::text(path).map_err(|it| invalid(&it.to_string()))?;
        let (id, key) = parse_binding(&text)
            .ok_or_else(|| invalid("expected KEY_ID:HMAC_KEY, with the key in base64"))?;
        Ok(Some((id.to_owned(), key)))
    }

    fn file_name(&self) -> String {
        let hash = HEXLOWER.encode(&Sha256::digest(&self.directory)[..8]);
        format!("account-{hash}.json")
    }

    fn load(&self) -> Option<StoredAccount> {
        serde_json::from_str(&self.dir.read(&self.file_name())?).ok()
    }

    fn save(&self, credentials: AccountCredentials) -> Result<(), Error> {
        let text = serde_json::to_string(&StoredAccount {
            credentials,
            contact: self.contact.clone(),
        })?;
        self.dir.write(&self.file_name(), &text).map_err(other)
    }
}

/// Parses `KEY_ID:HMAC_KEY`. CAs hand out the key in either base64 alphabet, with or without padding.
fn parse_binding(text: &str) -> Option<(&str, Vec<u8>)> {
    let (id, key) = text.trim().rsplit_once(':')?;
    let key = key
        .trim_end_matches('=')
        .replace('+', "-")
        .replace('/', "_");
    let key = BASE64URL_NOPAD.decode(key.as_bytes()).ok()?;
    (!id.is_empty() && !key.is_empty()).then_some((id, key))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_binding_is_an_id_and_a_key_in_base64() {
        for text in ["kid-1:-_8\n", "kid-1:+/8="] {
            assert_eq!(parse_binding(text), Some(("kid-1", vec![0xfb, 0xff])));
        }
        for text in ["", "kid", "kid:", ":AA", "kid:a b"] {
            assert_eq!(parse_binding(text), None, "{text}");
        }
    }

    #[test]
    fn an_account_file_without_a_contact_is_read() {
        let text = r#"{"id":"https://ca/1","key_pkcs8":"AAEC","directory":"https://ca/dir"}"#;
        let stored: StoredAccount = serde_json::from_str(text).unwrap();
        let text = serde_json::to_string(&stored).unwrap();
        assert!(serde_json::from_str::<AccountCredentials>(&text).is_ok());
    }
}
