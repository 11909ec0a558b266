//! Wraps this server's secrets with a key in a hardware security module (HSM), through PKCS #11.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::{Error, RvError};
use cryptoki::mechanism::Mechanism;
use cryptoki::mechanism::aead::GcmParams;
use cryptoki::object::{Attribute, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::{Session, UserType};
use cryptoki::slot::Slot;
use cryptoki::types::{AuthPin, Ulong};
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_base::tasks::task;
use keswick_crypto::random;
use keswick_keystore::wrapping::WrappingKey;
use keswick_keystore::{StoreError, StoreFuture};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::rejected_credentials::CredentialRecord;

const STORE: &str = "pkcs11";

/// Timeout for one wrap or unwrap. It is long because the module of a network HSM tries failed
/// devices first.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

const IV_BYTES: usize = 12;
const TAG_BITS: std::ffi::c_ulong = 128;

/// Digests of rejected PINs that are not recorded on disk. A rejected PIN is never sent again,
/// because a few wrong PINs lock the token.
static WRONG_PINS: parking_lot::Mutex<BTreeSet<String>> = parking_lot::Mutex::new(BTreeSet::new());

/// The loaded PKCS #11 modules. They are never unloaded, because some modules crash on that. The
/// lock also serializes their use, because a process can't initialize a module twice at the same
/// time.
static MODULES: Mutex<BTreeMap<PathBuf, Pkcs11>> = Mutex::const_new(BTreeMap::new());

/// Location of the HSM key, and the PIN to access it.
#[derive(Clone)]
pub struct Pkcs11Config {
    /// Path of the HSM vendor's PKCS #11 library.
    pub module: PathBuf,
    /// Label of the token.
    pub token: String,
    /// PIN of the user.
    pub pin: SecretString,
    /// Label of the AES key.
    pub key: String,
}

/// An AES key in an HSM.
#[derive(Clone)]
pub struct Pkcs11WrappingKey {
    config: Pkcs11Config,
}

impl Pkcs11WrappingKey {
    /// Creates a handle for the key in `config`, without contacting the HSM.
    pub fn new(config: Pkcs11Config) -> Self {
        Self { config }
    }

    /// Loads the module, logs in and runs `work` with the key, all on the blocking pool.
    async fn with_key(
        &self,
        work: impl FnOnce(&Session, ObjectHandle) -> Result<Vec<u8>, Error> + Send + 'static,
    ) -> Result<Vec<u8>, StoreError> {
        let key = self.clone();
        let call = async move {
            let mut modules = MODULES.lock().await;
            let job = task::spawn_blocking(move || key.run_in_module(&mut modules, work));
            job.await
                .unwrap_or_else(|_| Err(failed("the module has crashed")))
        };

        match timeout(CALL_TIMEOUT, call).await {
            Ok(result) => result,
            Err(_) => Err(StoreError::Unreachable {
                store: STORE,
                source: "the module did not return in time".into(),
            }),
        }
    }

    fn run_in_module(
        &self,
        modules: &mut BTreeMap<PathBuf, Pkcs11>,
        work: impl FnOnce(&Session, ObjectHandle) -> Result<Vec<u8>, Error>,
    ) -> Result<Vec<u8>, StoreError> {
        let module = Pkcs11::new(&self.config.module).map_err(|error| {
            let path = self.config.module.display();
            failed(format!("failed to load '{path}': {error}"))
        })?;
        modules
            .entry(self.config.module.clone())
            .or_insert_with(|| module.clone());

        let arguments = CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK);
        module.initialize(arguments).map_err(|error| match error {
            Error::Pkcs11(RvError::GeneralError, _) => failed(
                "the module failed to initialize (CKR_GENERAL_ERROR); check that this user can \
                 read its configuration and its tokens",
            ),
            error => unavailable(error),
        })?;

        let result = self.run_in_session(&module, work);
        // Ignore the error: it doesn't affect the result of the operation.
        let _ = module.finalize();
        result
    }

    fn run_in_session(
        &self,
        module: &Pkcs11,
        work: impl FnOnce(&Session, ObjectHandle) -> Result<Vec<u8>, Error>,
    ) -> Result<Vec<u8>, StoreError> {
        let slot = self.find_slot(module)?;
        // Some devices have no read-only sessions, and write-protected ones have only those.
        let session = module
            .open_rw_session(slot)
            .or_else(|_| module.open_ro_session(slot))
            .map_err(unavailable)?;

        if module
            .get_token_info(slot)
            .map_err(unavailable)?
            .login_required()
        {
            self.log_in(&session)?;
        }

        let template = [
            Attribute::Class(ObjectClass::SECRET_KEY),
            Attribute::KeyType(KeyType::AES),
            Attribute::Label(self.config.key.as_bytes().to_vec()),
        ];
        let keys = session.find_objects(&template).map_err(unavailable)?;

        let name = &self.config.key;
        match keys.as_slice() {
            [key] => work(&session, *key).map_err(|error| match error {
                Error::Pkcs11(RvError::EncryptedDataInvalid, _) => {
                    failed(format!("key '{name}' has not wrapped this"))
                }
                error => unavailable(error),
            }),
            [] => Err(failed(format!("the token has no AES key '{name}'"))),
            _ => Err(failed(format!(
                "the token has several AES keys '{name}'; give each a label of its own"
            ))),
        }
    }

    fn find_slot(&self, module: &Pkcs11) -> Result<Slot, StoreError> {
        let slots = module.get_slots_with_initialized_token();
        for slot in slots.map_err(unavailable)? {
            let token = module.get_token_info(slot).map_err(unavailable)?;
            if token.label() == self.config.token {
                return Ok(slot);
            }
        }

        Err(StoreError::Unreachable {
            store: STORE,
            source: format!(
                "there is no token '{}', or this user cannot read it",
                self.config.token
            )
            .into(),
        })
    }

    fn log_in(&self, session: &Session) -> Result<(), StoreError> {
        const REJECTED: &str = "the token has rejected the PIN";
        let wrong_pin_error = || {
            failed(format!(
                "{REJECTED}; it is not sent again, as that could lock the token: correct it"
            ))
        };

        let record = CredentialRecord::of_pin(&[
            self.config.module.as_os_str().as_encoded_bytes(),
            self.config.token.as_bytes(),
            self.config.pin.expose().as_bytes(),
        ]);
        if let Some(message) = record.earlier_rejection() {
            return Err(failed(message));
        }

        let mut wrong_pins = WRONG_PINS.lock();
        if wrong_pins.contains(record.id()) {
            return Err(wrong_pin_error());
        }

        let pin = AuthPin::from(self.config.pin.expose());
        match session.login(UserType::User, Some(&pin)) {
            Ok(()) | Err(Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => Ok(()),
            Err(Error::Pkcs11(
                RvError::PinIncorrect | RvError::PinLenRange | RvError::PinInvalid,
                _,
            )) => {
                if !record.record_rejection(REJECTED) {
                    wrong_pins.insert(record.id().to_owned());
                }
                Err(wrong_pin_error())
            }
            Err(Error::Pkcs11(RvError::PinLocked, _)) => {
                Err(failed("the PIN of the token is locked; unlock it"))
            }
            Err(error) => Err(unavailable(error)),
        }
    }
}

impl WrappingKey for Pkcs11WrappingKey {
    fn wrap<'a>(&'a self, secret: &'a [u8]) -> StoreFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let secret = SecretBytes::new(secret.to_vec());
            let iv = random::array::<IV_BYTES>().map_err(|error| failed(error.to_string()))?;

            let encrypt = move |session: &Session, key| {
                let mut used_iv = iv;
                let parameters = GcmParams::new(&mut used_iv, &[], Ulong::new(TAG_BITS))?;
                let encrypted =
                    session.encrypt(&Mechanism::AesGcm(parameters), key, secret.expose())?;
                // Some devices replace the IV with one of their own.
                Ok([&used_iv[..], &encrypted].concat())
            };
            self.with_key(encrypt).await
        })
    }

    fn unwrap<'a>(&'a self, wrapped: &'a [u8]) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async move {
            let (iv, encrypted) = wrapped
                .split_first_chunk::<IV_BYTES>()
                .ok_or_else(|| failed("what was wrapped is too short"))?;
            let mut iv = *iv;
            let encrypted = encrypted.to_vec();

            let decrypt = move |session: &Session, key| {
                let parameters = GcmParams::new(&mut iv, &[], Ulong::new(TAG_BITS))?;
                session.decrypt(&Mechanism::AesGcm(parameters), key, &encrypted)
            };
            self.with_key(decrypt).await.map(SecretBytes::new)
        })
    }
}

fn failed(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> StoreError {
    StoreError::Failed {
        store: STORE,
        source: reason.into(),
    }
}

fn unavailable(error: Error) -> StoreError {
    StoreError::Unavailable {
        store: STORE,
        source: error.into(),
    }
}
