//! Seeded programs of write commands.
//!
//! A source rejects the commands that it lacks, and those that meet a wrong type. It replicates the
//! rest in its own way, which is what the programs test.

use std::collections::BTreeSet;

use kontiki_commands::table;
use kontiki_sim::random::Random;

use crate::support::WireClient;

pub(super) const DATABASES: [&str; 3] = ["0", "1", "15"];
/// Every TTL is either at most this, or at least a day.
pub(super) const SHORT_TTL_MS: u64 = 60;

/// Commands, separated by semicolons. `a|b` is a choice, in which `,` separates words. `@name` is a
/// key, and [`Program::word`] expands `%name`.
///
/// `XDELEX … DELREF` is absent: on deleted entries, Redis 8.8 diverges even from its own replicas.
const TEMPLATES: &str = "
    SET @string %m |NX|XX|GET |KEEPTTL|PX,%ms|EX,%s|PXAT,%atms|EXAT,%at; SETNX|GETSET|APPEND @string %m;
    SET @string %m IFEQ|IFNE %m |PX,%ms; DELEX @string IFEQ|IFNE %m; DELIFEQ @string %m;
    SETEX @string %s %m; PSETEX @string %ms %m; GETDEL @string; GETEX @string PERSIST|PX,%ms|EXAT,%at;
    MSET|MSETNX @string %m @string %m; MSETEX 2 @string %m @string %m |NX|XX |KEEPTTL|PX,%ms|EX,%s;
    SETRANGE @string %n %m; INCR|DECR @counter; INCRBY|DECRBY @counter %n; INCRBYFLOAT @float %x;
    SETBIT @bits %n 0|1; BITOP AND|OR|XOR @bits @bits @bits; BITOP NOT @bits @bits;
    BITOP DIFF|DIFF1|ANDOR|ONE @bits @bits @bits; INCREX @counter BYINT %n |UBOUND,%n |PX,%ms;
    BITFIELD @bits INCRBY u5 %n %n OVERFLOW SAT SET i7 %n %n;
    PFADD @sketch %m %x; PFMERGE @sketch @sketch; PFCOUNT @sketch;
    DEL|UNLINK @any; PERSIST @any; PEXPIRE @any %ms |NX|XX|GT|LT; EXPIRE @any %s; EXPIREAT @any %at;
    PEXPIREAT @any %atms; RENAME|RENAMENX @list,@list|@hash,@hash|@stream,@stream|@any,@other;
    COPY @hash,@hash|@zset,@zset|@any,@other |DB,%db |REPLACE; MOVE @any %db; SELECT %db;
    SORT @list|@set ALPHA |DESC STORE @list;
    LPUSH|RPUSH @list %m %m %m; LPUSH|RPUSH|LPUSHX|RPUSHX @list %m %m; LPOP|RPOP @list |2;
    LINSERT @list BEFORE|AFTER %m %m; LSET @list %n %m; LREM @list -1|0|1 %m; LTRIM @list 1 -1|20;
    LMOVE @list @list LEFT|RIGHT LEFT|RIGHT; RPOPLPUSH @list @list; LMPOP 2 @list @list LEFT COUNT 2;
    BLPOP|BRPOP|BRPOPLPUSH @list @list 0.002; BLMOVE @list @list LEFT RIGHT 0.002;
    BLMPOP 0.002 2 @list @list RIGHT COUNT 2;
    SADD @set %m %m %n; SADD @set %n %n; SREM @set %m; SPOP @set |2|9; SMOVE @set @set %m;
    SUNIONSTORE|SINTERSTORE|SDIFFSTORE @set @set @set;
    HSET|HMSET @hash %m %n %m %n; HSET|HSETNX|HINCRBY @hash %m %n; HINCRBYFLOAT @hash %m %x; HDEL @hash %m;
    HPEXPIRE @hash %ms |NX|XX|GT|LT FIELDS 2 %m %m; HEXPIRE @hash %s FIELDS 2 %m %m;
    HEXPIREAT @hash %at FIELDS 1 %m; HPEXPIREAT @hash %atms FIELDS 2 %m %m;
    HPERSIST|HGETDEL @hash FIELDS 2 %m %m; HGETEX @hash PERSIST|PX,%ms|EXAT,%at FIELDS 2 %m %m;
    HSETEX @hash ||FNX|FXX |KEEPTTL|PX,%ms|EX,%s|PXAT,%atms FIELDS 2 %m %n %m %n;
    HSETEX @hash NX|XX EX %s FIELDS 1 %m %n;
    ZADD @zset |NX|XX|GT|LT %x %m %x %m; ZADD @zset %n %m %x %m %x %m; ZINCRBY @zset %x %m; ZREM @zset %m;
    ZPOPMIN|ZPOPMAX @zset |2; BZPOPMIN|BZPOPMAX @zset 0.002; ZMPOP|BZMPOP,0.002 2 @zset @zset MIN|MAX;
    ZREMRANGEBYRANK|ZREMRANGEBYSCORE @zset %n %n; ZADD @lex 0 %m 0 %m; ZREMRANGEBYLEX @lex [m2 (m4;
    ZUNIONSTORE|ZINTERSTORE @zset 2 @zset @zset|@set |WEIGHTS,%x,1|AGGREGATE,MAX|AGGREGATE,COUNT;
    ZDIFFSTORE @zset 2 @zset @zset; ZRANGESTORE @zset @zset 0 %n;
    GEOADD @geo %x %x %m; GEOSEARCHSTORE @geo @geo FROMLONLAT 3 3 BYRADIUS 500 km;
    GEORADIUS @geo 3 3 500 km STORE @geo; GEORADIUSBYMEMBER @geo %m 500 km STORE @geo;
    XADD @stream 1-* %m %n; XADD @stream |NOMKSTREAM |DELREF|ACKED MAXLEN |~ 9 1-* LIMIT %n;
    XADD @log MAXLEN|MINID ~ 3 |LIMIT,5 * %m %n; XTRIM @stream MAXLEN,5|MINID,%id |KEEPREF|DELREF|ACKED;
    XTRIM @stream MAXLEN,~,2|MINID,~,%id |LIMIT,4; XDEL @stream %id; XSETID @stream %id;
    XGROUP CREATE @stream g|h 0|$ MKSTREAM; XGROUP SETID @stream g|h %id; XGROUP DESTROY @stream h;
    XGROUP CREATECONSUMER|DELCONSUMER @stream g|h %m; XACK @stream g|h %id;
    XREADGROUP GROUP g|h %m COUNT 2 ||NOACK STREAMS @stream >; XCLAIM @stream g|h %m 0 %id |JUSTID;
    XAUTOCLAIM @stream g|h %m 0 0 COUNT 2; XDELEX @stream |KEEPREF|ACKED IDS 2 %id %id;
    XACKDEL @stream g|h |DELREF|ACKED IDS 2 %id %id; PUBLISH|SPUBLISH channel %m;
    EVAL %restore 2 @any @other %ms|0; EVAL %script 2 @set @list %db;
    FUNCTION LOAD REPLACE %library; FCALL push 1 @list";
/// Commands that destroy so much that they would hide errors if they were frequent.
const RARE_TEMPLATES: &str =
    "SWAPDB %db %db; FLUSHDB |ASYNC; FLUSHALL; FUNCTION DELETE,generated|FLUSH";

pub(super) struct Program {
    random: Random,
    client: WireClient,
}

impl Program {
    pub(super) fn new(seed: u64, address: &str) -> Self {
        Self { random: Random::new(seed), client: WireClient::new(address) }
    }

    /// Runs `steps` commands or transactions.
    pub(super) fn run(&mut self, steps: usize) {
        let templates: Vec<_> = TEMPLATES.split(';').collect();
        for _ in 0..steps {
            let is_transaction = self.random.chance(100);
            if is_transaction {
                self.execute("MULTI");
                // No other command touches these keys, so any lost or repeated batch shows.
                self.execute("INCR transactions");
            }
            for _ in 0..if is_transaction { 3 } else { 1 } {
                let template = self.pick(&templates);
                self.execute(template);
            }
            if is_transaction {
                self.execute("EXEC");
            }
        }
    }

    /// Runs each of the destructive commands, among others.
    pub(super) fn run_destructive(&mut self) {
        for template in RARE_TEMPLATES.rsplit(';') {
            self.execute(template);
            self.run(100);
        }
    }

    fn execute(&mut self, template: &str) {
        let mut args = Vec::new();
        for choice in template.split_whitespace() {
            let words = self.pick(&choice.split('|').collect::<Vec<_>>());
            args.extend(words.split_terminator(',').map(|word| self.word(word)));
        }
        self.client.call(&args.iter().map(String::as_str).collect::<Vec<_>>());
    }

    fn word(&mut self, word: &str) -> String {
        let n = self.random.below(8);
        match word {
            "%n" => n.to_string(),
            "%m" => format!("m{n}"),
            "%x" => format!("{n}.{}", self.random.below(100)),
            "%id" => format!("1-{n}"),
            "%db" => self.pick(&DATABASES).to_owned(),
            "%ms" if n < 4 => (1 + self.random.below(SHORT_TTL_MS)).to_string(),
            "%ms" | "%s" => (100_000_000 + n).to_string(),
            "%at" | "%atms" if n == 0 => "1".to_owned(),
            "%at" => (5_000_000_000 + n).to_string(),
            "%atms" => (5_000_000_000_000 + n).to_string(),
            "%restore" => {
                "redis.call('RESTORE', KEYS[2], ARGV[1], redis.call('DUMP', KEYS[1]), 'REPLACE')"
                    .to_owned()
            }
            "%script" => {
                "local member = redis.call('SPOP', KEYS[1]) redis.call('SELECT', ARGV[1]) \
                          redis.call('RPUSH', KEYS[2], member or redis.call('TIME')[2])"
                    .to_owned()
            }
            "%library" => format!(
                "#!lua name=generated\nredis.register_function('push', \
                 function(keys) return redis.call('LPUSH', keys[1], {n}) end)"
            ),
            "@any" => {
                let kinds = ["string", "counter", "list", "set", "hash", "zset", "stream"];
                format!("{}{}", self.pick(&kinds), n % 3)
            }
            _ => word.strip_prefix('@').map_or(word.to_owned(), |kind| format!("{kind}{}", n % 3)),
        }
    }

    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        self.random.pick(choices).expect("a choice")
    }
}

#[test]
fn templates_cover_every_write_command() {
    let text = format!("{TEMPLATES} {RARE_TEMPLATES} RESTORE").to_lowercase();
    let words: BTreeSet<_> = text.split([' ', '\n', ';', '|', ',']).collect();
    let writes = table::all()
        .filter(|entry| entry.flags.contains(&table::Flag::Write))
        .map(|entry| entry.name);
    let missing: Vec<_> = writes.filter(|name| !words.contains(name)).collect();
    assert_eq!(missing, ["pfdebug"]);
}
