use super::{Database, ScanPage};

const KEYS: usize = 6000;

/// The keys and the next position of each page. `extra` keys come and go first, which changes the layout.
fn pages(tables: usize, extra: usize, count: usize) -> Vec<(Vec<Vec<u8>>, u64)> {
    let mut databases = Vec::from_iter((0..tables).map(|_| Database::new(5)));
    for n in (0..KEYS + extra).rev() {
        // The first table gets more than half of the keys.
        let database = &mut databases[n % 2 * (n / 2 % tables)];
        database.set_string(n.to_string().as_bytes(), b"", 1);
    }
    for (database, n) in (0..tables).flat_map(|db| (0..extra).map(move |n| (db, n))) {
        databases[database].remove((KEYS + n).to_string().as_bytes(), 0, 2);
    }
    let tables = Vec::from_iter(databases.iter().map(Database::table));
    let (mut pages, mut position) = (Vec::new(), 0);
    loop {
        let page = ScanPage::read(&tables, position, count);
        position = page.next_position;
        let keys = page.entries.iter().map(|entry| entry.key().to_vec());
        pages.push((keys.collect(), position));
        if position == 0 {
            return pages;
        }
    }
}

#[test]
fn pages_depend_on_neither_the_number_of_tables_nor_their_history() {
    for count in [1, 7, 1000, KEYS, usize::MAX] {
        let expected = pages(1, 0, count);
        assert_eq!(expected.len(), KEYS.div_ceil(count));
        let mut keys = Vec::from_iter(expected.iter().flat_map(|(keys, _)| keys));
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), KEYS);
        for (tables, extra) in [(1, 9000), (3, 0), (7, 2000)] {
            assert!(pages(tables, extra, count) == expected, "{tables} {count}");
        }
    }
}
