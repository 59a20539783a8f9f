use super::*;

fn settings(pairs: &[(&str, &str)]) -> Change {
    let own = |(name, value): &(&str, &str)| (name.to_string(), value.to_string());
    Change::of_settings(&pairs.iter().map(own).collect::<Vec<_>>())
}

fn applied(catalog: &mut Catalog, change: &Change) -> Result<(), String> {
    catalog.apply(&change.to_bytes())
}

#[test]
fn a_change_is_seen_and_survives_in_the_image() {
    let mut catalog = Catalog::default();
    let fresh = catalog.clone();
    assert!(!catalog.has_begun());
    applied(&mut catalog, &settings(&[]).with_version(1)).unwrap();
    let change = settings(&[
        ("hash-max-listpack-entries", "4"),
        ("list-max-listpack-size", "-5"),
    ]);
    applied(&mut catalog, &change).unwrap();
    assert!(catalog.has_begun());
    let encodings = catalog.encodings();
    assert_eq!((encodings.hash_fields, encodings.list_size), (4, -5));
    let shown: Vec<_> = catalog.settings().collect();
    assert!(shown.contains(&("hash-max-listpack-entries", "4".to_string())));
    assert_eq!(Catalog::from_image(catalog.image()).unwrap(), catalog);
    assert_ne!(catalog.digest(), fresh.digest());
    // A leader that has not run all of the log yet begins it anew in vain.
    let late = Change {
        begins: true,
        ..settings(&[("hash-max-listpack-entries", "9")])
    };
    applied(&mut catalog, &late).unwrap();
    assert_eq!(catalog.encodings().hash_fields, 4);
    // A row that is removed has its default again.
    let mut back = change.clone();
    back.rows.iter_mut().for_each(|row| row.value = None);
    applied(&mut catalog, &back).unwrap();
    assert_eq!(catalog.encodings(), fresh.encodings());
}

#[test]
fn the_version_never_falls_and_one_too_high_says_what_to_do() {
    let mut catalog = Catalog::default();
    let newest = version::spoken();
    applied(&mut catalog, &Change::default().with_version(newest)).unwrap();
    let before = catalog.clone();
    let refused = applied(&mut catalog, &Change::default().with_version(newest + 1));
    assert!(refused.unwrap_err().contains(version::ADVICE));
    assert_eq!(catalog, before);
    assert_eq!(catalog.version(), newest);
}

#[test]
fn what_is_not_known_is_refused_and_changes_nothing() {
    let mut catalog = Catalog::default();
    let good = settings(&[("set-max-intset-entries", "7")]);
    let bytes = good.to_bytes();
    let with = |at: usize, byte: u8| {
        let mut bytes = bytes.clone();
        bytes[at] = byte;
        bytes
    };
    let unknown = settings(&[("no-such-setting", "7")]).to_bytes();
    let no_number = settings(&[("set-max-intset-entries", "x")]).to_bytes();
    for bad in [with(0, 2), with(2, 200), with(3, 9), unknown, no_number] {
        let why = catalog.apply(&bad).unwrap_err();
        assert!(why.contains(version::ADVICE), "{why}");
    }
    for cut in (0..bytes.len()).filter(|cut| *cut != 2) {
        assert!(catalog.apply(&bytes[..cut]).is_err(), "cut at {cut}");
    }
    assert_eq!(catalog, Catalog::default());
    catalog.apply(&bytes).unwrap();
    assert_eq!(catalog.encodings().set_numbers, 7);
}

#[test]
fn a_directory_keeps_out_builds_that_cannot_read_it() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    directory::enter(folder).unwrap();
    directory::enter(folder).unwrap();
    directory::raise(folder, version::spoken() + 1).unwrap();
    let why = directory::enter(folder).unwrap_err().to_string();
    assert!(why.contains(version::ADVICE), "{why}");
    // Release 1d47c92 wrote no such file, and the migration decides when to add it.
    std::fs::remove_file(folder.join(directory::FILE)).unwrap();
    std::fs::create_dir(folder.join("log")).unwrap();
    directory::enter(folder).unwrap();
    assert!(!folder.join(directory::FILE).exists());
}

#[test]
fn the_smallest_member_limits_scripts_from_version_3_unless_the_limit_is_set() {
    let default = crate::limits::SCRIPT_MEMORY_BYTES_DEFAULT;
    let after = |catalog: &mut Catalog, change: Change| {
        applied(catalog, &change).unwrap();
        let bytes = catalog.script_limits().memory_bytes;
        let loaded = Catalog::from_image(catalog.image()).unwrap();
        assert_eq!(loaded.script_limits().memory_bytes, bytes);
        bytes
    };
    let report = |node, bytes| {
        let mut change = Change::default();
        change.limit_script_memory(node, bytes);
        change
    };
    let catalog = &mut Catalog::default();
    assert_eq!(after(catalog, report(1, 500).with_version(2)), default);
    assert_eq!(after(catalog, Change::default().with_version(3)), 500);
    assert_eq!(after(catalog, report(2, 300)), 300);
    assert_eq!(after(catalog, report(2, 0)), 500);
    assert_eq!(catalog.memory_limits().count(), 0);
    let text = default.to_string();
    assert!(!catalog.has_setting(SCRIPT_MEMORY, &text));
    assert_eq!(after(catalog, settings(&[(SCRIPT_MEMORY, &text)])), default);
    assert!(catalog.has_setting(SCRIPT_MEMORY, &text));
}
