//! A crash at each step of turning encryption on, rotating its keys and turning it off.
//!
//! A step replaces one file through a staged copy. So a crash leaves the directory as it was before
//! the step with any prefix of that copy, or as it is after the step.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use encryption::{Config, Encryption, Method};

use crate::setup::{Home, SECRET};

const FILES: [&str; 2] = ["1.raftlog", "2.raftlog"];

/// The files of a data directory, by their paths within it.
type Image = BTreeMap<PathBuf, Vec<u8>>;

#[derive(Clone, Copy, Debug)]
enum Step {
    Restart,
    Rewrite(&'static str),
    RotateDataKey,
    Reconfigure,
}

fn image_of(home: &Home) -> Image {
    let relative = |path: PathBuf| path.strip_prefix(home.root()).unwrap().to_owned();

    let files = home.image().into_iter();
    files.map(|(path, bytes)| (relative(path), bytes)).collect()
}

/// Returns what a crash can leave of the step that turns `before` into `after`.
fn crash_images(before: &Image, after: &Image) -> Vec<Image> {
    let mut changes = after
        .iter()
        .filter(|(path, bytes)| before.get(*path) != Some(bytes));

    let mut images = vec![before.clone(), after.clone()];
    let Some((path, bytes)) = changes.next() else {
        return images;
    };
    assert_eq!(changes.next(), None, "a step has replaced two files");

    let mut staged = path.clone();
    staged.as_mut_os_string().push(".rewriting");

    for length in [0, 1, bytes.len() / 2, bytes.len()] {
        let mut image = before.clone();
        image.insert(staged.clone(), bytes[..length].to_vec());
        images.push(image);
    }
    images
}

/// Starts on `image`, and requires that the start keeps all data and completes the conversion.
fn assert_recovers(image: &Image, config: &Config, step: Step) {
    let home = Home::new();
    for (path, bytes) in image {
        fs::write(home.root().join(path), bytes).unwrap();
    }

    let encryption = home.open(config);
    encryption.rewrite_outdated(None).unwrap();

    // The second start reads with the keys that the first has stored.
    let encryption = home.open(config);
    for name in FILES {
        assert_eq!(home.read(&encryption, name), SECRET, "{step:?}");
    }

    assert_eq!(encryption.usage().unwrap().old_key_bytes, 0, "{step:?}");
    assert_eq!(home.shows_the_secret(), !config.is_enabled(), "{step:?}");
}

fn take_step(home: &Home, encryption: &mut Encryption, config: &Config, step: Step) {
    match step {
        Step::Restart => *encryption = home.open(config),
        Step::Rewrite(name) => encryption.rewrite_file(&home.path(name)).unwrap(),
        Step::RotateDataKey => encryption.rotate_data_key().unwrap(),
        Step::Reconfigure => {
            encryption.reconfigure(config).unwrap();
        }
    }
}

#[test]
fn crash_at_any_step_loses_no_file() {
    let home = Home::new();
    let mut encryption = home.open(&Config::default());
    for name in FILES {
        home.write(&encryption, name);
    }

    let turned_on = home.config("a");

    let mut new_master_key = home.config("b");
    new_master_key.previous_master_key = home.master_key("a");

    let mut turned_off = home.config("b");
    turned_off.data_encryption_method = Method::Plaintext;
    turned_off.allow_plaintext_data = true;

    let changes = [
        (&turned_on, Step::Restart),
        (&turned_on, Step::RotateDataKey),
        (&new_master_key, Step::Reconfigure),
        (&turned_off, Step::Restart),
    ];
    for (config, change) in changes {
        for step in [change].into_iter().chain(FILES.map(Step::Rewrite)) {
            let before = image_of(&home);
            take_step(&home, &mut encryption, config, step);

            for image in crash_images(&before, &image_of(&home)) {
                assert_recovers(&image, config, step);
            }
        }
    }
}
