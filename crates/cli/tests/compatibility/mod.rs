//! Tests the promises of docs/reference/compatibility.md against the files that chinwag has written so far.
//!
//! Each folder in `releases/` has one set of these *samples*, and never changes. `formats.rs` compares this
//! program's formats with their listings there, and `files.rs` runs the program on the stored data. See
//! docs/contributing.md#changes-to-a-format.

mod files;
mod formats;

use std::{
    env, fs,
    path::{Path, PathBuf},
    sync::LazyLock,
};

/// The folders of all samples, the newest first. With `ADD_SAMPLES=1`, this program first adds one.
///
/// The first folder of release 0.1 is `0.1`, and the further ones are `0.1-2`, `0.1-3` and so on.
static RELEASES: LazyLock<Vec<PathBuf>> = LazyLock::new(|| {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compatibility/releases");
    let mut folders: Vec<_> =
        fs::read_dir(&all).unwrap().map(|entry| entry.unwrap().path()).collect();
    folders.sort_by_key(|folder| {
        let name = folder.file_name().unwrap().to_string_lossy();
        name.split(['.', '-']).map(|number| number.parse::<u32>().unwrap()).collect::<Vec<_>>()
    });
    folders.reverse();

    if env::var_os("ADD_SAMPLES").is_some() {
        let own = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));
        let names = [own.into()].into_iter().chain((2..).map(|number| format!("{own}-{number}")));
        let new = names.map(|name| all.join(name)).find(|folder| !folder.exists()).unwrap();

        fs::create_dir(&new).unwrap();
        formats::write(&new, &folders);
        files::write(&new);
        folders.insert(0, new);
    }
    folders
});
