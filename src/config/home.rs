//! Expands a `~` at the start of a path. No shell expands it in a configuration file, in an environment variable of a
//! systemd unit, or after `--flag=`.

use std::path::{Path, PathBuf};

/// Replaces a leading `~` with the home directory. Calls `warn` for a path such as `~anna/q`, which is not expanded.
pub fn at_home(path: &Path, warn: &mut dyn FnMut(String)) -> Result<PathBuf, String> {
    let Ok(below) = path.strip_prefix("~") else {
        if path.as_os_str().as_encoded_bytes().starts_with(b"~") {
            warn(format!(
                "{0} is taken as it is written, and not from the home directory of a user; give the \
                whole path, or write ./{0}",
                path.display()
            ));
        }
        return Ok(path.to_owned());
    };
    let shown = path.display();
    let home = std::env::home_dir().filter(|home| home.is_absolute());
    let unknown =
        || format!("the home directory for {shown} is unknown: set HOME, or give the whole path");
    Ok(home.ok_or_else(unknown)?.iter().chain(below).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_home_directory_of_another_user_is_not_expanded_and_gets_a_warning() {
        let (path, mut warnings) = (Path::new("~anna/q"), Vec::new());
        assert_eq!(at_home(path, &mut |it| warnings.push(it)).unwrap(), path);
        assert!(warnings.concat().ends_with("write ./~anna/q"));
    }
}
