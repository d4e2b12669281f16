//! Tests of key file parsing, permissions and rotation.

use super::edit::{Step, apply_step};
use super::*;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

const SECRET_1: &str = "00112233445566778899aabbccddeeff";
const SECRET_2: &str = "ffeeddccbbaa99887766554433221100";

fn two_keys() -> String {
    format!(
        "send = 2\n\n[[keys]]\nid = 1\nsecret = \"{SECRET_1}\"\n\n[[keys]]\nid = 2\nsecret = \"{SECRET_2}\"\n"
    )
}

fn write(dir: &Path, text: &str, mode: u32) -> PathBuf {
    let path = dir.join("keys.toml");
    std::fs::write(&path, text).unwrap();
    std::fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
    path
}

fn parse_error(text: &str) -> (usize, String) {
    parse::parse(text).expect_err("must be refused")
}

#[track_caller]
fn assert_rejected(text: &str, line: usize, expected: &str) {
    let (at, reason) = parse_error(text);
    assert!(reason.contains(expected), "reason is '{reason}', expected '{expected}' in it");
    assert_eq!(at, line, "{reason}");
}

#[test]
fn two_keys_round_trip() {
    let file = parse::parse(&two_keys()).unwrap();
    assert_eq!(file.ids(), KeyIds { sends: 2, accepts: vec![1, 2] });
    let keys = file.keys();
    assert_eq!(keys.sends_with().id(), 2);
    assert_eq!(keys.in_slot(1).unwrap(), &Key::new(1, std::array::from_fn(|i| 0x11 * i as u8)).unwrap());
    let written = parse::write(&file, parse::MEMBERS_HEADING);
    assert_eq!(parse::parse(&written).unwrap(), file);
    assert!(written.len() < 1024, "{} bytes: the buffer was reallocated", written.len());
}

#[test]
fn invalid_file_reports_line() {
    let with = |from: &str, to: &str| two_keys().replacen(from, to, 1);
    assert_rejected(&with("send =", "send =\u{a0}"), 1, "a non-breaking space");
    assert_rejected(&with("send = 2", "send = 3"), 1, "send = 3: the file has key 1 and 2");
    assert_rejected(&with("send = 2", "sends = 2"), 1, "unknown field");
    assert_rejected(&with("id = 1", "id = 4"), 8, "keys 4 and 2 conflict");
    assert_rejected(&with("id = 1", "id = 2"), 8, "key 2 is listed twice");
    assert_rejected(&with("id = 1", "id = -1"), 4, "expected u32");
    assert_rejected(&with(SECRET_1, &SECRET_1[1..]), 5, "32 hex digits");
    assert_rejected(&with(SECRET_1, &SECRET_1.replace("00", "+1")), 5, "0 to 9 and a to f");
    assert_rejected(&with(SECRET_1, &"0".repeat(32)), 5, "all zeros");
    assert_rejected(&with(SECRET_1, SECRET_2), 9, "the same secret");
    assert_rejected(&format!("{}\n[[keys]]\nid = 3\nsecret = \"{SECRET_1}\"\n", two_keys()), 3, "3 keys");
    assert_rejected("send = 1\nkeys = []\n", 2, "0 keys");
    assert_rejected("send = 1\n", 1, "missing field");
    assert_rejected(&with("id = 1", "id = 1\nname = \"x\""), 5, "unknown field");
}

#[test]
fn errors_do_not_leak_secrets() {
    let mut texts = Vec::new();
    for (from, to) in [
        (format!("\"{SECRET_1}\""), SECRET_1.to_owned()),
        (format!("\"{SECRET_1}\""), "112233445566778899".to_owned()),
        (format!("\"{SECRET_1}\""), "[\"112233445566778899\"]".to_owned()),
        (format!("secret = \"{SECRET_1}\""), format!("{SECRET_1} = 1")),
        (format!("secret = \"{SECRET_1}\""), format!("\"{SECRET_1}\" = 1\n\"{SECRET_1}\" = 1")),
        ("id = 1".to_owned(), format!("id = \"{SECRET_1}\"")),
        ("send = 2".to_owned(), format!("send = \"{SECRET_1}\"")),
        (format!("{SECRET_1}\""), SECRET_1.to_owned()),
        (SECRET_1.to_owned(), format!("{SECRET_1}{SECRET_2}")),
        (SECRET_1.to_owned(), SECRET_1.replace('0', "g")),
        ("[[keys]]".to_owned(), format!("[[{SECRET_1}]]")),
    ] {
        texts.push(two_keys().replacen(&from, &to, 1));
    }
    // Every truncation, and every deletion of one byte.
    texts.extend((0..two_keys().len()).map(|end| two_keys()[..end].to_owned()));
    texts.extend((0..two_keys().len()).map(|at| two_keys()[..at].to_owned() + &two_keys()[at + 1..]));
    for text in texts {
        let Err((_, reason)) = parse::parse(&text) else { continue };
        for secret in [SECRET_1, SECRET_2, "112233445566778899", "gg1122"] {
            assert!(!reason.contains(&secret[..6]), "{reason}");
        }
    }
    let shown = format!("{:?}", parse::parse(&two_keys()).unwrap());
    assert!(shown.contains("accepts: [1, 2]") && !shown.contains("0x") && !shown.contains("aabb"), "{shown}");
}

#[test]
fn insecure_permissions_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    for mode in [0o660, 0o604, 0o620, 0o644, 0o610] {
        let error = KeyFile::load(&write(dir.path(), &two_keys(), mode)).unwrap_err().to_string();
        assert!(error.contains("chmod 600") && error.contains(&format!("{mode:04o}")), "{error}");
    }
    for mode in [0o600, 0o400, 0o640, 0o440] {
        let dir = tempfile::tempdir().unwrap();
        let path = write(dir.path(), &two_keys(), mode);
        apply_step(&path, Step::Send(1)).unwrap();
        assert_eq!(
            path.metadata().unwrap().mode() & 0o077,
            mode & 0o077,
            "a rotation keeps the group's access"
        );
    }
}

#[test]
fn special_files_are_rejected_without_blocking() {
    let dir = tempfile::tempdir().unwrap();
    assert!(KeyFile::load(&dir.path().join("none")).unwrap_err().to_string().contains("cannot read"));
    assert!(KeyFile::load(dir.path()).unwrap_err().to_string().contains("not a regular file"));
    let pipe = dir.path().join("pipe");
    let mode = rustix::fs::Mode::from_raw_mode(0o600);
    rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, mode, 0).unwrap();
    assert!(KeyFile::load(&pipe).unwrap_err().to_string().contains("not a regular file"));
    let long = write(dir.path(), &two_keys().repeat(200), 0o600);
    assert!(KeyFile::load(&long).unwrap_err().to_string().contains("too large"));
}

#[test]
fn key_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keys.toml");
    let ids = |sends, accepts: &[u32]| KeyIds { sends, accepts: accepts.to_vec() };
    assert_eq!(apply_step(&path, Step::New).unwrap(), ids(1, &[1]));
    let first = KeyFile::load(&path).unwrap();
    assert!(first.keys[0].encrypts(), "a new key encrypts");
    let assert_rejected = |step, expected: &str| {
        let before = std::fs::read(&path).unwrap();
        let error = apply_step(&path, step).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(std::fs::read(&path).unwrap(), before);
    };
    assert_rejected(Step::New, "already exists");
    assert_rejected(Step::Send(2), "no key 2");
    assert_rejected(Step::Drop(1), "switch to another key first");
    assert_eq!(apply_step(&path, Step::Add).unwrap(), ids(1, &[1, 2]));
    assert_rejected(Step::Add, "two keys already");
    assert_rejected(Step::Drop(1), "switch to another key first");
    assert_eq!(apply_step(&path, Step::Send(2)).unwrap(), ids(2, &[1, 2]));
    assert_eq!(apply_step(&path, Step::Drop(1)).unwrap(), ids(2, &[2]));
    assert_eq!(apply_step(&path, Step::Add).unwrap(), ids(2, &[2, 3]));
    let last = KeyFile::load(&path).unwrap();
    assert_ne!(first.keys[0].secret(), last.keys[0].secret(), "another secret");
    assert_ne!(last.keys[0].secret(), last.keys[1].secret());
    let mode = std::fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o7777, 0o600);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file remains");
}

/// Configuration management tools often install files as symlinks.
#[test]
fn edit_preserves_symlink() {
    let dir = tempfile::tempdir().unwrap();
    let (path, link) = (dir.path().join("keys.toml"), dir.path().join("link"));
    apply_step(&path, Step::New).unwrap();
    std::os::unix::fs::symlink(&path, &link).unwrap();
    apply_step(&link, Step::Add).unwrap();
    assert!(std::fs::symlink_metadata(&link).unwrap().is_symlink());
    assert_eq!(KeyFile::load(&path).unwrap().ids().accepts, [1, 2]);
}

#[test]
fn size_and_encoding_are_checked() {
    let dir = tempfile::tempdir().unwrap();
    // Exactly at the size limit, which includes comments.
    let longest = format!("{}#{}", two_keys(), "x".repeat(FILE_BYTES_MAX as usize - two_keys().len() - 1));
    assert_eq!(KeyFile::load(&write(dir.path(), &longest, 0o600)).unwrap().ids().accepts, [1, 2]);
    let error = KeyFile::load(&write(dir.path(), &format!("{longest}x"), 0o600)).unwrap_err();
    assert!(matches!(error, KeyFileError::NotAFile { .. }), "{error}");
    let path = write(dir.path(), "", 0o600);
    assert!(matches!(KeyFile::load(&path), Err(KeyFileError::Line { .. })));
    std::fs::write(&path, b"send = 1\n\xff\xff\n").unwrap();
    let error = KeyFile::load(&path).unwrap_err();
    assert!(matches!(error, KeyFileError::Line { line: 2, .. }), "{error}");
    // A read that returns less than the file's length fails, as after a concurrent truncation.
    let file = open(&path).unwrap().0;
    assert_eq!(read(file.try_clone().unwrap()).unwrap().len(), 12);
    assert!(file.metadata().unwrap().len() == 12 && read(file).is_err(), "the offset is at the end");
}

#[test]
fn no_command_mistakes_one_kind_of_key_file_for_the_other() {
    for has_headings in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let [members, clients, other] = ["members", "clients", "other"].map(|name| dir.path().join(name));
        [&members, &other].iter().for_each(|path| drop(edit::apply_step(path, edit::Step::New).unwrap()));
        edit::write_client_keys(&members, &clients).unwrap();
        let read = || [&members, &clients].map(|path| std::fs::read_to_string(path).unwrap());
        for (path, text) in [&members, &clients].into_iter().zip(read()).filter(|_| !has_headings) {
            std::fs::write(path, text.split_once('\n').unwrap().1).unwrap();
        }
        let before = read();
        assert!(
            edit::write_client_keys(&clients, &members)
                .unwrap_err()
                .to_string()
                .contains("members' key file")
        );
        assert!(edit::write_client_keys(&members, &members).is_err());
        if has_headings {
            assert!(edit::write_client_keys(&other, &members).is_err());
            assert!(edit::apply_step(&clients, edit::Step::Add).is_err());
        }
        assert_eq!(read(), before);
        edit::write_client_keys(&other, &clients).unwrap();
    }
}

#[test]
fn protected_group_refuses_a_key_without_its_encrypt_line() {
    let dir = tempfile::tempdir().unwrap();
    let path = write(dir.path(), &(two_keys() + "encrypt = true\n"), 0o600);
    let before = KeyFile::load_for_use(&path, false).unwrap();
    let error = KeyFile::load_for_use(&path, true).unwrap_err().to_string();
    assert!(error.contains("key 1 does not say") && error.contains("`encrypt = false`"), "{error}");

    let chosen = two_keys().replace("id = 1\n", "id = 1\nencrypt = false\n") + "encrypt = true\n";
    assert_eq!(KeyFile::load_for_use(&write(dir.path(), &chosen, 0o600), true).unwrap(), before);
}

#[test]
fn edits_keep_the_encrypt_line_and_invent_none() {
    for line in ["", "encrypt = false\n", "encrypt = true\n"] {
        let dir = tempfile::tempdir().unwrap();
        let text = format!("send = 1\n[[keys]]\nid = 1\nsecret = '{SECRET_1}'\n{line}");
        let (members, clients) = (write(dir.path(), &text, 0o600), dir.path().join("clients.toml"));
        for (step, keys) in [(Step::Add, 2), (Step::Send(2), 2), (Step::Drop(1), 1)] {
            apply_step(&members, step).unwrap();
            edit::write_client_keys(&members, &clients).unwrap();
            for path in [&members, &clients] {
                let text = std::fs::read_to_string(path).unwrap();
                let lines: String =
                    text.split_inclusive('\n').filter(|it| it.starts_with("encrypt")).collect();
                assert_eq!(lines, line.repeat(keys), "{step:?}");
            }
        }
    }
}
