//! The operator's origins files, which the patterns in `origins.files` select.

use watchfire_config::{AgentConfig, expand};

use super::source::{Listing, OriginSource};

pub(super) struct FilePatterns;

impl OriginSource for FilePatterns {
    fn kind_key(&self) -> &'static str {
        "files"
    }

    fn list_files(&self, agent: &AgentConfig, listing: &mut Listing) {
        for pattern in &agent.origins {
            match expand(std::slice::from_ref(pattern), agent.base_dir()) {
                Ok((files, skipped)) => {
                    listing.files.extend(files);
                    listing.skipped.extend(skipped);
                }
                Err(error) => listing.failed.push((agent.base_dir().join(pattern), error)),
            }
        }
    }
}
