//! Types for secrets. They are wiped on drop and don't implement `Debug`, `Display` or `Serialize`.

use std::ops::Deref;

use subtle::ConstantTimeEq;
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

/// Size of the stack that [`with_wiped_stack`] overwrites. Builds without optimization need most.
const WIPED_STACK_BYTES: usize = 32 << 10;

/// A secret of any length. Wiped on drop; compares in constant time.
#[derive(Clone, Default)]
pub struct SecretBytes(Vec<u8>);

impl Zeroize for SecretBytes {
    fn zeroize(&mut self) {
        // `zeroize` wipes the elements of a vector one by one, but its spare capacity in one step.
        self.0.clear();
        self.0.zeroize();
    }
}

impl Drop for SecretBytes {
    fn drop(&mut self) {
        self.zeroize();
    }
}

impl ZeroizeOnDrop for SecretBytes {}

impl SecretBytes {
    /// Takes ownership of `bytes` without copying them.
    pub fn new(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    /// Returns the secret. The caller must not copy it into memory that is not wiped.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for SecretBytes {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }
}

impl AsRef<[u8]> for SecretBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl PartialEq for SecretBytes {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl Eq for SecretBytes {}

/// A secret string, such as a password or an API key. Wiped on drop, like [`SecretBytes`].
#[derive(Clone, Default, Zeroize, ZeroizeOnDrop)]
pub struct SecretString(String);

impl SecretString {
    /// Takes ownership of `text` without copying it.
    pub fn new(text: String) -> Self {
        Self(text)
    }

    /// Returns the secret. The caller must not copy it into memory that is not wiped.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

/// A 256-bit key. Wiped on drop; compares in constant time.
///
/// The bytes are on the heap, because each move of an array would leave a copy behind.
pub struct Key256(Box<[u8; 32]>);

impl Key256 {
    /// Creates a key from `bytes`. The caller's copy of `bytes` stays on the stack: see
    /// [`with_wiped_stack`].
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(Box::new(bytes))
    }

    /// Creates a key of zeros, which the caller fills in with [`Self::expose_mut`].
    pub fn zeroed() -> Self {
        Self::new([0; 32])
    }

    /// Copies a key from `bytes`. Returns `None` unless the length is exactly 32.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        <&[u8; 32]>::try_from(bytes).ok().map(Self::from)
    }

    /// Returns the bytes for writing.
    pub fn expose_mut(&mut self) -> &mut [u8; 32] {
        &mut self.0
    }
}

impl From<&[u8; 32]> for Key256 {
    fn from(bytes: &[u8; 32]) -> Self {
        let mut key = Self::zeroed();
        key.0.copy_from_slice(bytes);
        key
    }
}

impl Clone for Key256 {
    fn clone(&self) -> Self {
        Self::from(&*self.0)
    }
}

impl Drop for Key256 {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl ZeroizeOnDrop for Key256 {}

impl Deref for Key256 {
    type Target = [u8; 32];

    fn deref(&self) -> &[u8; 32] {
        &self.0
    }
}

impl PartialEq for Key256 {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&*other.0).into()
    }
}

impl Eq for Key256 {}

/// Runs `work`, and then overwrites the part of the stack that it has used. Hash functions and
/// moves leave copies of secrets there. The result must keep its secrets on the heap.
///
/// This takes about a microsecond, so it is not for each use of a cached key.
pub fn with_wiped_stack<T>(work: impl FnOnce() -> T) -> T {
    /// Gives `work` a stack frame of its own, below that of the caller.
    #[inline(never)]
    fn call<T>(work: impl FnOnce() -> T) -> T {
        work()
    }

    let result = call(work);
    zeroize::zeroize_stack::<WIPED_STACK_BYTES>();
    result
}

/// Appends `bytes` to `buffer`. If the buffer has to grow, the old allocation is wiped before it is
/// freed.
pub fn append(buffer: &mut Zeroizing<Vec<u8>>, bytes: &[u8]) {
    let needed = buffer.len() + bytes.len();
    if needed > buffer.capacity() {
        let mut larger = Zeroizing::new(Vec::with_capacity(needed.max(buffer.capacity() * 2)));
        larger.extend_from_slice(buffer);
        *buffer = larger;
    }
    buffer.extend_from_slice(bytes);
}
