//! Parses, updates and formats sets of executed GTIDs. MariaDB records the last GTID of each domain
//! (`0-1-18,1-7-3`). MySQL records intervals per server UUID and tag (`uuid:1-5:7,uuid:tag:1`).

use std::collections::BTreeMap;
use std::fmt;

/// A global transaction identifier: (domain, server ID, sequence number) in MariaDB, or (source
/// UUID with any tag, transaction number) in MySQL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gtid {
    Mariadb(u32, u32, u64),
    Mysql(String, u64),
}

impl Gtid {
    pub fn parse(text: &str) -> Option<Gtid> {
        GtidSet::parse(text)?.latest().pop()
    }

    /// Returns the name of the sequence that numbers the transaction: its domain or source UUID.
    pub fn sequence(&self) -> String {
        match self {
            Gtid::Mariadb(domain, ..) => domain.to_string(),
            Gtid::Mysql(source, _) => source.clone(),
        }
    }

    pub fn number(&self) -> u64 {
        match self {
            Gtid::Mariadb(_, _, number) | Gtid::Mysql(_, number) => *number,
        }
    }

    /// Returns the GTID with another number in the same sequence.
    pub(crate) fn with_number(mut self, other: u64) -> Gtid {
        let (Gtid::Mariadb(_, _, number) | Gtid::Mysql(_, number)) = &mut self;
        *number = other;
        self
    }
}

impl fmt::Display for Gtid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Gtid::Mariadb(domain, server, number) => write!(f, "{domain}-{server}-{number}"),
            Gtid::Mysql(source, number) => write!(f, "{source}:{number}"),
        }
    }
}

/// The set of transactions that a server has executed. An empty set belongs to either engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GtidSet {
    /// The last (server ID, sequence number) of each replication domain.
    Mariadb(BTreeMap<u32, (u32, u64)>),
    /// Inclusive, ascending, disjoint intervals of transaction numbers for each `uuid` or
    /// `uuid:tag`.
    Mysql(BTreeMap<String, Vec<(u64, u64)>>),
}

impl Default for GtidSet {
    fn default() -> GtidSet {
        GtidSet::Mariadb(BTreeMap::new())
    }
}

impl GtidSet {
    /// Parses a MySQL or MariaDB GTID set, which must not contain whitespace.
    pub fn parse(text: &str) -> Option<GtidSet> {
        if text.contains(':') {
            parse_mysql(text).map(GtidSet::Mysql)
        } else {
            parse_mariadb(text).map(GtidSet::Mariadb)
        }
    }

    /// Parses a set as servers and dump tools print it, possibly with line breaks and quotes.
    pub(crate) fn parse_printed(text: &str) -> Option<GtidSet> {
        let mut text = text.replace("\\n", "");
        text.retain(|c| !c.is_whitespace() && c != '\'' && c != '"');
        GtidSet::parse(&text)
    }

    pub fn is_empty(&self) -> bool {
        match self {
            GtidSet::Mariadb(domains) => domains.is_empty(),
            GtidSet::Mysql(sets) => sets.is_empty(),
        }
    }

    /// Returns the GTID with the highest number in each sequence.
    pub fn latest(&self) -> Vec<Gtid> {
        match self {
            GtidSet::Mariadb(domains) => domains
                .iter()
                .map(|(domain, (server, number))| Gtid::Mariadb(*domain, *server, *number))
                .collect(),
            GtidSet::Mysql(sets) => sets
                .iter()
                .filter_map(|(source, set)| Some(Gtid::Mysql(source.clone(), set.last()?.1)))
                .collect(),
        }
    }

    /// Returns the highest number in the sequence of `gtid`, or 0 if the set has none.
    pub(crate) fn latest_number(&self, gtid: &Gtid) -> u64 {
        let last = match (self, gtid) {
            (GtidSet::Mariadb(domains), Gtid::Mariadb(domain, ..)) => {
                domains.get(domain).map(|last| last.1)
            }
            (GtidSet::Mysql(sets), Gtid::Mysql(source, _)) => {
                sets.get(source).and_then(|set| Some(set.last()?.1))
            }
            _ => None,
        };
        last.unwrap_or(0)
    }

    /// Returns whether the set has `gtid`. On MariaDB, both must come from the same history.
    pub fn contains(&self, gtid: &Gtid) -> bool {
        let (GtidSet::Mysql(sets), Gtid::Mysql(source, number)) = (self, gtid) else {
            return gtid.number() <= self.latest_number(gtid);
        };
        let mut intervals = sets.get(source).into_iter().flatten();
        intervals.any(|(first, last)| (first..=last).contains(&number))
    }

    pub fn add(&mut self, gtid: &Gtid) {
        match gtid {
            Gtid::Mariadb(domain, server, number) => self.add_mariadb(*domain, *server, *number),
            Gtid::Mysql(source, number) => {
                if self.is_empty() {
                    *self = GtidSet::Mysql(BTreeMap::new());
                }
                self.add_mysql(source, *number);
            }
        }
    }

    /// Adds the transactions of `other`.
    pub fn extend(&mut self, other: &GtidSet) {
        match (&mut *self, other) {
            (own, _) if own.is_empty() => own.clone_from(other),
            (GtidSet::Mysql(sets), GtidSet::Mysql(others)) => {
                for (source, intervals) in others {
                    let set = sets.entry(source.clone()).or_default();
                    set.extend(intervals);
                    merge_intervals(set);
                }
            }
            (own, _) => {
                for gtid in other.latest() {
                    if !own.contains(&gtid) {
                        own.add(&gtid);
                    }
                }
            }
        }
    }

    /// Returns the transactions that `other` lacks. A MariaDB domain remains if `other` is behind
    /// in it, or has the same sequence number from another server.
    pub fn without(&self, other: &GtidSet) -> GtidSet {
        let mut rest = self.clone();
        match (&mut rest, other) {
            (GtidSet::Mariadb(domains), GtidSet::Mariadb(others)) => {
                domains.retain(|domain, own| {
                    let other = others.get(domain);
                    other.is_none_or(|other| other != own && other.1 <= own.1)
                });
            }
            (GtidSet::Mysql(sets), GtidSet::Mysql(others)) => sets.retain(|source, set| {
                for removed in others.get(source).into_iter().flatten() {
                    remove_from_intervals(set, *removed);
                }
                !set.is_empty()
            }),
            _ => {}
        }
        rest
    }

    /// Treats the set as the transactions that a reader must still pass, and passes `gtid`, the
    /// next one in the binlog. Returns whether `gtid` was among them.
    ///
    /// The error is the expected MariaDB GTID if another transaction has taken its place.
    pub fn pass(&mut self, gtid: &Gtid) -> Result<bool, Gtid> {
        let is_expected = self.contains(gtid);
        match (self, gtid) {
            (GtidSet::Mariadb(domains), Gtid::Mariadb(domain, server, number)) => {
                match domains.get(domain).copied() {
                    Some(last) if last == (*server, *number) => drop(domains.remove(domain)),
                    Some(last) if last.1 <= *number => {
                        return Err(Gtid::Mariadb(*domain, last.0, last.1));
                    }
                    _ => {}
                }
            }
            (GtidSet::Mysql(sets), Gtid::Mysql(source, number)) => {
                if let Some(set) = sets.get_mut(source) {
                    remove_from_intervals(set, (*number, *number));
                }
                sets.retain(|_, set| !set.is_empty());
            }
            _ => {}
        }
        Ok(is_expected)
    }

    /// Records a MariaDB GTID as the latest of its domain.
    fn add_mariadb(&mut self, domain: u32, server: u32, number: u64) {
        if let GtidSet::Mariadb(domains) = self {
            domains.insert(domain, (server, number));
        }
    }

    /// Adds a MySQL GTID to the set.
    fn add_mysql(&mut self, source: &str, number: u64) {
        let GtidSet::Mysql(sets) = self else { return };
        match sets.get_mut(source) {
            Some(intervals) => insert_into_intervals(intervals, number),
            None => {
                sets.insert(source.to_owned(), vec![(number, number)]);
            }
        }
    }
}

fn insert_into_intervals(intervals: &mut Vec<(u64, u64)>, number: u64) {
    // The number nearly always extends the last interval.
    let at = intervals.partition_point(|(_, last)| *last < number);
    if intervals.get(at).is_some_and(|(first, _)| *first <= number) {
        return;
    }
    let joins_left = at > 0 && intervals[at - 1].1 + 1 == number;
    let joins_right = intervals
        .get(at)
        .is_some_and(|(first, _)| number + 1 == *first);
    match (joins_left, joins_right) {
        (true, true) => {
            intervals[at - 1].1 = intervals[at].1;
            intervals.remove(at);
        }
        (true, false) => intervals[at - 1].1 = number,
        (false, true) => intervals[at].0 = number,
        (false, false) => intervals.insert(at, (number, number)),
    }
}

fn remove_from_intervals(intervals: &mut Vec<(u64, u64)>, (from, to): (u64, u64)) {
    let remainders = |&(first, last): &(u64, u64)| {
        let before = (first < from).then(|| (first, last.min(from - 1)));
        let after = (last > to).then(|| (first.max(to + 1), last));
        before.into_iter().chain(after)
    };
    *intervals = intervals.iter().flat_map(remainders).collect();
}

/// Sorts intervals, and joins those that overlap or touch.
fn merge_intervals(intervals: &mut Vec<(u64, u64)>) {
    intervals.sort_unstable();
    intervals.dedup_by(|next, previous| {
        let joins = next.0 <= previous.1.saturating_add(1);
        if joins {
            previous.1 = previous.1.max(next.1);
        }
        joins
    });
}

fn parse_mariadb(text: &str) -> Option<BTreeMap<u32, (u32, u64)>> {
    let mut domains = BTreeMap::new();
    for gtid in text.split(',').filter(|gtid| !gtid.is_empty()) {
        let mut parts = gtid.split('-');
        let domain = parts.next()?.parse().ok()?;
        let server = parts.next()?.parse().ok()?;
        domains.insert(domain, (server, parts.next()?.parse().ok()?));
        if parts.next().is_some() {
            return None;
        }
    }
    Some(domains)
}

fn parse_mysql(text: &str) -> Option<BTreeMap<String, Vec<(u64, u64)>>> {
    let mut sets: BTreeMap<String, Vec<(u64, u64)>> = BTreeMap::new();
    for of_server in text.split(',').filter(|part| !part.is_empty()) {
        let mut parts = of_server.split(':');
        let uuid = parts.next()?.to_ascii_lowercase();
        if uuid.len() != 36 || !uuid.bytes().all(|b| b.is_ascii_hexdigit() || b == b'-') {
            return None;
        }
        let mut name = uuid.clone();
        for part in parts {
            if !part.starts_with(|c: char| c.is_ascii_digit()) {
                name = format!("{uuid}:{}", part.to_ascii_lowercase());
                continue;
            }
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let interval = (first.parse().ok()?, last.parse().ok()?);
            if interval.0 > interval.1 {
                return None;
            }
            sets.entry(name.clone()).or_default().push(interval);
        }
    }
    sets.values_mut().for_each(merge_intervals);
    Some(sets)
}

impl fmt::Display for GtidSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut comma = "";
        match self {
            GtidSet::Mariadb(domains) => {
                for (domain, (server, number)) in domains {
                    write!(f, "{comma}{domain}-{server}-{number}")?;
                    comma = ",";
                }
            }
            GtidSet::Mysql(sets) => {
                for (source, intervals) in sets {
                    write!(f, "{comma}{source}")?;
                    comma = ",";
                    for (first, last) in intervals {
                        if first == last {
                            write!(f, ":{first}")?
                        } else {
                            write!(f, ":{first}-{last}")?
                        }
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    #[test]
    fn merges_adjacent_intervals() {
        let mut executed = GtidSet::parse(&format!("{UUID}:1-5:9")).expect("valid");
        for number in [7, 6, 8, 3] {
            executed.add_mysql(UUID, number);
        }
        assert_eq!(executed.to_string(), format!("{UUID}:1-9"));
        executed.add_mysql(UUID, 12);
        executed.add_mysql(&format!("{UUID}:tag"), 1);
        assert_eq!(executed.to_string(), format!("{UUID}:1-9:12,{UUID}:tag:1"));
        assert_eq!(GtidSet::parse(&executed.to_string()), Some(executed));
    }

    fn set(text: &str) -> GtidSet {
        GtidSet::parse_printed(&text.replace('U', UUID)).expect("valid")
    }

    #[test]
    fn subtracts_and_unites_sets() {
        for (left, right, difference, union) in [
            ("U:1-9", "U:3-4:9-12", "U:1-2:5-8", "U:1-12"),
            ("'U:1-3,\\n U:Tag:1'", "U:1-3", "U:tag:1", "U:1-3:tag:1"),
            ("U:1-3", "", "U:1-3", "U:1-3"),
            ("", "U:1-3", "", "U:1-3"),
            ("0-1-9,1-1-4", "0-2-10,1-1-3", "1-1-4", "0-2-10,1-1-4"),
            ("0-1-9", "0-2-9", "0-1-9", "0-1-9"),
        ] {
            let (mut left, right) = (set(left), set(right));
            assert_eq!(left.without(&right), set(difference));
            left.extend(&right);
            assert_eq!(left, set(union));
        }
    }

    #[test]
    fn a_file_name_as_long_as_a_uuid_is_not_a_gtid() {
        let coordinates = format!("{}.000001:4", "a".repeat(29));
        assert_eq!(GtidSet::parse(&coordinates), None);
    }

    #[test]
    fn a_reused_sequence_number_cannot_be_passed() {
        let mut expected = set("0-1-9,1-1-4");
        assert_eq!(expected.pass(&Gtid::Mariadb(0, 3, 8)), Ok(true));
        assert_eq!(expected.pass(&Gtid::Mariadb(0, 1, 9)), Ok(true));
        assert_eq!(expected.pass(&Gtid::Mariadb(0, 1, 10)), Ok(false));
        let reused = expected.pass(&Gtid::Mariadb(1, 2, 4));
        assert_eq!(reused, Err(Gtid::Mariadb(1, 1, 4)));
    }

    #[test]
    fn mariadb_domain_keeps_latest_gtid() {
        let mut executed = GtidSet::parse("0-1-18,3-2-7").expect("valid");
        executed.add_mariadb(0, 5, 19);
        assert_eq!(executed.to_string(), "0-5-19,3-2-7");
        assert_eq!(GtidSet::parse("0-1"), None);
    }
}
