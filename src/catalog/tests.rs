use super::*;

fn settings_change(pairs: &[(&str, &str)]) -> CatalogChange {
    let to_owned = |(name, value): &(&str, &str)| (name.to_string(), value.to_string());
    CatalogChange::from_settings(&pairs.iter().map(to_owned).collect::<Vec<_>>())
}

fn apply(catalog: &mut Catalog, change: &CatalogChange) -> Result<(), String> {
    catalog.apply(&change.to_bytes())
}

#[test]
fn a_settings_change_takes_effect_and_survives_serialization() {
    let mut catalog = Catalog::default();
    let fresh = catalog.clone();
    assert!(!catalog.is_initialized());
    apply(&mut catalog, &settings_change(&[]).with_version(1)).unwrap();
    let change = settings_change(&[
        ("hash-max-listpack-entries", "4"),
        ("list-max-listpack-size", "-5"),
    ]);
    apply(&mut catalog, &change).unwrap();
    assert!(catalog.is_initialized());
    let encodings = catalog.encodings();
    assert_eq!(
        (
            encodings.hash_listpack_entries_max,
            encodings.list_listpack_size_max
        ),
        (4, -5)
    );
    let values: Vec<_> = catalog.settings().collect();
    assert!(values.contains(&("hash-max-listpack-entries", "4".to_string())));
    assert_eq!(Catalog::from_bytes(catalog.as_bytes()).unwrap(), catalog);
    assert_ne!(catalog.digest(), fresh.digest());
    // A leader that has not applied the entire log may try to initialize the catalog again. That change is ignored.
    let late = CatalogChange {
        only_if_uninitialized: true,
        ..settings_change(&[("hash-max-listpack-entries", "9")])
    };
    apply(&mut catalog, &late).unwrap();
    assert_eq!(catalog.encodings().hash_listpack_entries_max, 4);
    // Removing a row restores the default.
    let mut reset = change.clone();
    reset.rows.iter_mut().for_each(|row| row.value = None);
    apply(&mut catalog, &reset).unwrap();
    assert_eq!(catalog.encodings(), fresh.encodings());
}

#[test]
fn an_unsupported_cluster_version_is_rejected_with_upgrade_advice() {
    let mut catalog = Catalog::default();
    let newest = version::supported();
    apply(&mut catalog, &CatalogChange::default().with_version(newest)).unwrap();
    let before = catalog.clone();
    let result = apply(
        &mut catalog,
        &CatalogChange::default().with_version(newest + 1),
    );
    assert!(result.unwrap_err().contains(version::ADVICE));
    assert_eq!(catalog, before);
    assert_eq!(catalog.version(), newest);
}

#[test]
fn a_change_lowers_the_stored_version_only_before_cluster_version_5() {
    for (current, stored) in [(4, 3), (5, 5)] {
        let mut catalog = Catalog::default();
        for named in [current, 3] {
            apply(&mut catalog, &CatalogChange::default().with_version(named)).unwrap();
        }
        assert_eq!(catalog.version(), current);
        let loaded = Catalog::from_bytes(catalog.as_bytes()).unwrap();
        assert_eq!(loaded.version(), stored);
    }
}

#[test]
fn an_unknown_or_malformed_change_is_rejected_without_effect() {
    let mut catalog = Catalog::default();
    let good = settings_change(&[("set-max-intset-entries", "7")]);
    let bytes = good.to_bytes();
    let with_byte = |offset: usize, byte: u8| {
        let mut bytes = bytes.clone();
        bytes[offset] = byte;
        bytes
    };
    let unknown = settings_change(&[("no-such-setting", "7")]).to_bytes();
    let no_number = settings_change(&[("set-max-intset-entries", "x")]).to_bytes();
    for bad in [
        with_byte(0, 2),
        with_byte(2, 200),
        with_byte(3, 9),
        unknown,
        no_number,
    ] {
        let error = catalog.apply(&bad).unwrap_err();
        assert!(error.contains(version::ADVICE), "{error}");
    }
    for cut in (0..bytes.len()).filter(|cut| *cut != 2) {
        assert!(
            catalog.apply(&bytes[..cut]).is_err(),
            "truncated to {cut} bytes"
        );
    }
    assert_eq!(catalog, Catalog::default());
    catalog.apply(&bytes).unwrap();
    assert_eq!(catalog.encodings().intset_entries_max, 7);
}

#[test]
fn a_data_directory_of_a_newer_cluster_version_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    directory::check_or_init(folder).unwrap();
    directory::check_or_init(folder).unwrap();
    directory::raise_version(folder, version::supported() + 1).unwrap();
    let error = directory::check_or_init(folder).unwrap_err().to_string();
    assert!(error.contains(version::ADVICE), "{error}");
    // The oldest release (`1d47c92`) wrote no version file. The check must not create one: the migration decides when
    // to add it.
    std::fs::remove_file(folder.join(directory::VERSION_FILE)).unwrap();
    std::fs::create_dir(folder.join("log")).unwrap();
    directory::check_or_init(folder).unwrap();
    assert!(!folder.join(directory::VERSION_FILE).exists());
}

#[test]
fn script_memory_is_capped_by_the_lowest_node_limit_from_version_3_unless_configured() {
    let default = crate::base::limits::SCRIPT_MEMORY_BYTES_DEFAULT;
    let after = |catalog: &mut Catalog, change: CatalogChange| {
        apply(catalog, &change).unwrap();
        let bytes = catalog.script_limits().memory_bytes;
        let loaded = Catalog::from_bytes(catalog.as_bytes()).unwrap();
        assert_eq!(loaded.script_limits().memory_bytes, bytes);
        bytes
    };
    let report = |node, bytes| {
        let mut change = CatalogChange::default();
        change.set_node_script_memory_limit(node, bytes);
        change
    };
    let catalog = &mut Catalog::default();
    assert_eq!(after(catalog, report(1, 500).with_version(2)), default);
    assert_eq!(
        after(catalog, CatalogChange::default().with_version(3)),
        500
    );
    assert_eq!(after(catalog, report(2, 300)), 300);
    assert_eq!(after(catalog, report(2, 0)), 500);
    assert_eq!(catalog.memory_limits().count(), 0);
    let text = default.to_string();
    assert!(!catalog.setting_equals(SCRIPT_MEMORY_SETTING, &text));
    assert_eq!(
        after(catalog, settings_change(&[(SCRIPT_MEMORY_SETTING, &text)])),
        default
    );
    assert!(catalog.setting_equals(SCRIPT_MEMORY_SETTING, &text));
}
