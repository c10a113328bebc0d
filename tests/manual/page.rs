//! Extracts code blocks and commands from a Markdown page.

/// A page of the manual, in which addresses and paths can be replaced by the test's.
pub struct ManualPage {
    path: &'static str,
    text: String,
}

impl ManualPage {
    /// Reads the page at `path`, relative to the repository root.
    pub fn read(path: &'static str) -> ManualPage {
        let file = test_support::project_file(path);
        let text = std::fs::read_to_string(file).expect(path);
        ManualPage { path, text }
    }

    /// Drops `heading` and everything after it.
    pub fn before(mut self, heading: &str) -> ManualPage {
        let end = self.text.find(heading).expect(heading);
        self.text.truncate(end);
        self
    }

    /// Drops everything before `heading`.
    pub fn after(mut self, heading: &str) -> ManualPage {
        let start = self.text.find(heading).expect(heading);
        self.text.drain(..start);
        self
    }

    /// Replaces every occurrence of `example`. Panics if there is none.
    pub fn replace(&mut self, example: &str, actual: &str) {
        assert!(self.text.contains(example), "{} lacks {example}", self.path);
        self.text = self.text.replace(example, actual);
    }

    /// Returns the code blocks in `language`, in order.
    pub fn blocks(&self, language: &str) -> Vec<&str> {
        let first_line = format!("{language}\n");
        let blocks = self.text.split("```").skip(1).step_by(2);
        blocks
            .filter_map(|block| block.strip_prefix(first_line.as_str()))
            .collect()
    }

    /// Returns the arguments of each `sterna VERB …` command. Panics if there is none.
    pub fn commands(&self, verb: &str) -> Vec<Vec<String>> {
        let text = self.blocks("sh").concat().replace("\\\n", " ");
        let arguments = |line: &str| -> Vec<String> {
            let words = line.split_whitespace().skip(1);
            words
                .map(|word| word.trim_matches('\'').to_owned())
                .collect()
        };
        let lines = text.lines().filter_map(|line| line.split(" #").next());
        let found: Vec<_> = lines
            .filter(|line| line.starts_with(&format!("sterna {verb} ")))
            .map(arguments)
            .collect();
        assert!(!found.is_empty(), "{} lacks `sterna {verb}`", self.path);
        found
    }
}
