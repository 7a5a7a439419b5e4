//! Stores the valid content of an origins file. The content is needed only during a reload, so it
//! is compressed in between.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use watchfire_config::{Compressed, FileOrigins, PackedOrigins, ReferencedFiles};
use watchfire_probe_core::check::CheckPacker;

use crate::sources::name_set::NameSet;

/// The text of a valid origins file and the origins that it defines.
#[derive(Debug)]
pub(crate) struct StoredFile {
    /// The files that this origins file refers to, and that were read while it was parsed.
    pub(super) named: ReferencedFiles,
    form: Mutex<Form>,
    names: OnceLock<Arc<NameSet>>,
}

#[derive(Debug)]
enum Form {
    Parsed {
        text: Arc<str>,
        origins: Arc<FileOrigins>,
    },
    Packed {
        text: Compressed,
        origins: PackedOrigins,
        /// The decompressed origins, which are cached until the next call to `compact`.
        unpacked: Option<Arc<FileOrigins>>,
    },
}

impl StoredFile {
    pub(super) fn new(text: Arc<str>, origins: Arc<FileOrigins>, named: ReferencedFiles) -> Self {
        Self {
            named,
            form: Mutex::new(Form::Parsed { text, origins }),
            names: OnceLock::new(),
        }
    }

    pub(super) fn text(&self) -> Arc<str> {
        match &*self.lock_form() {
            Form::Parsed { text, .. } => Arc::clone(text),
            Form::Packed { text, .. } => {
                let text = String::from_utf8(text.decompress());
                text.expect("the text was compressed from a valid string")
                    .into()
            }
        }
    }

    pub(super) fn has_text(&self, other: &str) -> bool {
        match &*self.lock_form() {
            Form::Parsed { text, .. } => **text == *other,
            Form::Packed { text, .. } => text.equals(other.as_bytes()),
        }
    }

    /// Returns the file's origins, decompressing them if necessary. The decompressed form is cached
    /// until the next [`compact`](Self::compact).
    pub(crate) fn origins(&self) -> Arc<FileOrigins> {
        match &mut *self.lock_form() {
            Form::Parsed { origins, .. } => Arc::clone(origins),
            Form::Packed {
                origins, unpacked, ..
            } => Arc::clone(unpacked.get_or_insert_with(|| Arc::new(origins.unpack()))),
        }
    }

    /// Returns the set of the file's origin names. The set is cached, and uses eight bytes per
    /// name.
    pub(super) fn names(&self) -> Arc<NameSet> {
        let collect = || Arc::new(NameSet::from_file(&self.origins()));
        Arc::clone(self.names.get_or_init(collect))
    }

    /// Compresses the file's text and origins, and frees their uncompressed form.
    pub(crate) fn compact(&self, packer: &mut CheckPacker) {
        let (text, origins) = match &mut *self.lock_form() {
            Form::Parsed { text, origins } => (Arc::clone(text), Arc::clone(origins)),
            Form::Packed { unpacked, .. } => return *unpacked = None,
        };
        // The lock is released meanwhile, so that a reload does not wait for the compression.
        let packed = Form::Packed {
            text: Compressed::new(text.as_bytes()),
            origins: PackedOrigins::new(&origins, packer),
            unpacked: None,
        };
        *self.lock_form() = packed;
    }

    fn lock_form(&self) -> MutexGuard<'_, Form> {
        self.form.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
