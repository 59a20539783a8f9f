//! Generates random Lua scripts, whose results, effects and errors are compared between quorate and Redis.

use crate::kit::SeededRng;

use super::grammar::{KEYS, Step, WRITE_TEMPLATES, random_command};

/// Commands that only scripts send, to test how replies convert to Lua values.
const SCRIPT_ONLY_COMMANDS: &[&str] = &[
    "GET k",
    "STRLEN k",
    "LRANGE k 0 -1",
    "LLEN k",
    "ZRANGE k 0 -1 WITHSCORES",
    "ZSCORE k m",
    "SISMEMBER k m",
    "TYPE k",
    "EXISTS k k",
    "MGET k k",
    "HSET k m m",
    "HMGET k m m",
    "INCRBY k n",
    "APPEND k m",
    "SET k m NX",
    "NOSUCH k",
    "GET",
    "PING",
    "ECHO m",
];

/// A step that runs a random script with `EVAL` or `EVAL_RO`.
pub fn random_script_step(rng: &mut SeededRng) -> Step {
    let mut writer = ScriptGenerator {
        rng,
        text: String::new(),
        local_count: 0,
    };
    writer.write_body();
    let text = writer.text;
    let keys = [*rng.pick(&KEYS), *rng.pick(&KEYS)];
    let call = match rng.below(6) {
        0 => "EVAL_RO",
        _ => "EVAL",
    };
    let line = [call, &text, "2", keys[0], keys[1], "7", "text"];
    Step::Send {
        client: rng.below(super::CLIENTS_PER_CASE),
        lines: vec![line.map(String::from).to_vec()],
    }
}

struct ScriptGenerator<'s> {
    rng: &'s mut SeededRng,
    text: String,
    /// Number of declared variables `v0`, `v1`, .., of any type.
    local_count: usize,
}

impl ScriptGenerator<'_> {
    fn push_line(&mut self, line: &str) {
        self.text.push_str(line);
        // Error messages contain the line number, so vary the line breaks.
        self.text.push(if self.rng.one_in(2) { '\n' } else { ' ' });
    }

    fn write_body(&mut self) {
        if self.rng.one_in(6) {
            self.push_line("redis.setresp(3)");
        }
        for _ in 0..1 + self.rng.below(4) {
            let line = self.statement(2);
            self.push_line(&line);
        }
        let value = self.any_expr(3);
        self.push_line(&format!("return {value}"));
    }

    fn statement(&mut self, depth: usize) -> String {
        if depth == 0 {
            return self.redis_call();
        }
        match self.rng.below(8) {
            0 => format!(
                "if {} then {} else {} end",
                self.boolean_expr(depth - 1),
                self.statement(depth - 1),
                self.statement(depth - 1)
            ),
            1 => format!(
                "for i = 1, {} do {} end",
                self.rng.below(4),
                self.statement(depth - 1)
            ),
            2 => self.redis_call(),
            3 => {
                let inner = self.statement(depth - 1);
                let value = self.any_expr(1);
                self.declare_variable(&format!("{{pcall(function() {inner} return {value} end)}}"))
            }
            _ => {
                let value = self.any_expr(depth);
                self.declare_variable(&value)
            }
        }
    }

    /// Declares a variable. Later code may use it anywhere, even outside the block that declares it.
    fn declare_variable(&mut self, value: &str) -> String {
        let name = self.local_count;
        self.local_count += 1;
        format!("local v{name} = {value};")
    }

    fn redis_call(&mut self) -> String {
        let templates = if self.rng.one_in(2) {
            SCRIPT_ONLY_COMMANDS
        } else {
            WRITE_TEMPLATES
        };
        let mut words = random_command(self.rng, &[templates]);
        if words[0] == "EVAL" {
            // Scripts cannot call EVAL, and the error text is specific to Redis.
            words = vec!["PING".into()];
        }
        let quoted = words.iter().map(|word| match &word[..] {
            "a" => "KEYS[1]".into(),
            "b" => "KEYS[2]".into(),
            _ => format!("'{word}'"),
        });
        let quoted: Vec<String> = quoted.collect();
        let function = if self.rng.one_in(3) { "call" } else { "pcall" };
        format!("redis.{function}({});", quoted.join(", "))
    }

    fn any_expr(&mut self, depth: usize) -> String {
        match self.rng.below(10) {
            0 | 1 => self.number_expr(depth),
            2 | 3 => self.string_expr(depth),
            4 => self.boolean_expr(depth),
            5 | 6 if depth > 0 => self.table_expr(depth - 1),
            7 if self.local_count > 0 => format!("v{}", self.rng.below(self.local_count)),
            8 => (*self
                .rng
                .pick(&["nil", "KEYS", "ARGV", "redis.status_reply('FINE')"]))
            .into(),
            _ => self.redis_call().trim_end_matches(';').into(),
        }
    }

    fn number_expr(&mut self, depth: usize) -> String {
        let simple = [
            "0",
            "1",
            "-2",
            "3.5",
            "1e15",
            "7 / 2",
            "#ARGV",
            "tonumber(ARGV[1])",
            "0x1f",
        ];
        if depth == 0 || self.rng.one_in(3) {
            return (*self.rng.pick(&simple)).into();
        }
        let (left, right) = (self.number_expr(depth - 1), self.number_expr(depth - 1));
        match self.rng.below(9) {
            0 => format!("({left} + {right})"),
            1 => format!("({left} * {right})"),
            2 => format!("({left} % 7)"),
            3 => format!("math.floor({left})"),
            4 => format!("math.max({left}, {right})"),
            5 => format!("bit.band({left}, 255)"),
            6 => format!("#{}", self.string_expr(depth - 1)),
            7 => format!("(tonumber({}) or 5)", self.string_expr(depth - 1)),
            _ => format!("select('#', unpack({}))", self.table_expr(depth - 1)),
        }
    }

    fn string_expr(&mut self, depth: usize) -> String {
        let simple = [
            "'text'", "''", "ARGV[2]", "KEYS[1]", "'12'", "'a\\0b'", "'OK'",
        ];
        if depth == 0 || self.rng.one_in(3) {
            return (*self.rng.pick(&simple)).into();
        }
        let text = self.string_expr(depth - 1);
        match self.rng.below(13) {
            0 => format!("({text} .. {})", self.number_expr(depth - 1)),
            1 => format!("string.rep({text}, {})", self.rng.below(4)),
            2 => format!("string.sub({text}, 2, -1)"),
            3 => format!("tostring({})", self.number_expr(depth - 1)),
            4 => format!("string.format('%5.2f|%d|%s|%q', 1.5, 3, {text}, 'q')"),
            5 => format!("(string.gsub({text}, '[a-t]', '<%0>'))"),
            6 => format!("redis.sha1hex({text})"),
            7 => format!("cjson.encode({})", self.table_expr(depth - 1)),
            8 => format!("cmsgpack.pack({})", self.table_expr(depth - 1)),
            9 => format!("struct.pack('>I2', {})", self.rng.below(1000)),
            10 => format!("string.upper({text})"),
            11 => format!("type({})", self.any_expr(depth - 1)),
            _ => format!("table.concat({{{text}, 1, 'z'}}, '-')"),
        }
    }

    fn boolean_expr(&mut self, depth: usize) -> String {
        match self.rng.below(5) {
            0 => "true".into(),
            1 => "false".into(),
            2 => format!("({} < {})", self.number_expr(depth), self.number_expr(0)),
            3 => format!("({} == {})", self.string_expr(depth), self.string_expr(0)),
            _ => format!("not {}", self.any_expr(depth)),
        }
    }

    fn table_expr(&mut self, depth: usize) -> String {
        let (left, right) = (self.any_expr(depth), self.any_expr(depth));
        match self.rng.below(10) {
            0 => "{}".into(),
            1 => format!("{{{left}, nil, {right}}}"),
            2 => "{ok = 'FINE'}".into(),
            3 => "{err = 'MINE is wrong'}".into(),
            4 => format!("{{double = {}}}", self.number_expr(0)),
            5 => format!("{{map = {{x = {left}}}}}"),
            6 => "cjson.decode('[1, 2.5, {\"a\": null}, [], \"t\"]')".into(),
            7 => "cmsgpack.unpack(cmsgpack.pack({1, 'two', {3}}))".into(),
            _ => format!("{{{left}, {right}, {}}}", self.any_expr(depth)),
        }
    }
}
