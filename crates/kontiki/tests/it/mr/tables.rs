//! Table jobs on the command line: chaining, export, bad rows and options.

use super::support::directory::Directory;

const SALES: &str = "Sales 2026\ncity;shop;amount\n=1+1;a;2,5\nshop 10;a;1\nshop 2;b;1,25\n\
                     shop 2;c;1\nshop 2;c;\n";

fn sales() -> Directory {
    Directory::with_files(&[("sales.csv", SALES)])
}

#[test]
fn output_is_a_table_for_the_next_job_and_for_people() {
    let dir = sales();
    let (_, notes) = dir
        .succeed("mr run avg --by CITY --of amount --reduces 7 --input sales.csv --output first");
    for expected in [
        "sales.csv: delimiter `;`",
        "header in line 2",
        "decimal comma",
        "null values ignored: 1",
        "--header",
    ] {
        assert!(notes.contains(expected), "no {expected} in {notes}");
    }
    let (csv, _) = dir.succeed("mr cat --header first");
    assert_eq!(csv, "city,avg_amount\n'=1+1,2.5\nshop 2,1.125\nshop 10,1\n");
    assert_eq!(dir.succeed("cat first/* | LC_ALL=C sort").0, "=1+1,2.5\nshop 10,1\nshop 2,1.125\n");
    let (total, _) = dir.succeed("mr run sum --of avg_amount --input first --output-file -");
    assert_eq!(total, "sum_avg_amount\n4.625\n");
    dir.succeed("mr cat first --output-file first.csv --bom");
    assert_eq!(dir.read("first.csv"), format!("\u{feff}{csv}"));
    let (cities, _) = dir.succeed("mr run --mapper cat --reducer cat --reduces 1 --columns city --input first --output-file -");
    assert_eq!(cities, "=1+1\nshop 10\nshop 2\n");
}

#[test]
fn one_pass_computes_several_aggregates_in_any_mode() {
    let dir = sales();
    let query = "mr run aggregate --by city --count --max shop --distinct shop --count amount \
                 --sum amount --input sales.csv --output-file -";
    let header = "city,count,max_shop,distinct_shop,count_amount,sum_amount\n";
    let rows = ["'=1+1,1,a,1,1,2.5\n", "shop 2,3,c,2,2,2.25\n", "shop 10,1,a,1,1,1\n"];
    for mode in ["", "--reduces 3 --split-size 20", "--processes --split-size 20", "--sequential"] {
        assert_eq!(dir.succeed(&format!("{query} {mode}")).0, format!("{header}{}", rows.concat()));
    }
    assert_eq!(
        dir.succeed(&format!("{query} --top 2")).0,
        format!("{header}{}{}", rows[1], rows[0])
    );
}

/// Runs a query over `files`, and expects its rows, or an error with some text.
fn check(files: &[(&str, &str)], query: &str, expected: Result<&str, &str>) {
    let dir = Directory::with_files(files);
    // The members of an archive follow the same rules.
    for (setup, input) in [("", "*.*"), ("rm -rf out; tar cf packed *.*;", "packed")] {
        let script = format!("{setup} mr run {query} --input {input} --output out; mr cat out");
        match expected {
            Ok(rows) => assert_eq!(dir.succeed(&script).0, rows, "{script} over {files:?}"),
            Err(text) => dir.fail(&script, &[text]),
        }
    }
}

#[test]
fn delimiter_is_not_guessed_if_two_fit() {
    let (cities, count) = ("Paris, FR\t3\nParis, US\t4\n", "count --by 1 --no-header");
    check(&[("a.tsv", cities)], count, Ok("\"Paris, FR\",1\n\"Paris, US\",1\n"));
    check(&[("a.txt", cities)], count, Err("--delimiter"));
    check(&[("a.tsv", "Paris, FR\n")], count, Err("--delimiter"));
    check(&[("a.csv", "x,\"a;b\"\n")], count, Ok("x,1\n"));
    let sum = "sum --no-header --decimal comma --of";
    check(&[("a.csv", "ann;1,5\nbob;3,25\n")], &format!("{sum} 2"), Ok("4.75\n"));
    check(&[("a.csv", "1,5\n3,25\n")], &format!("{sum} 1"), Ok("4.75\n"));
}

#[test]
fn three_decimals_follow_the_rest_of_the_table() {
    let late = format!("k,v\na,4.001\n{}a,\"0,5\"\n", "a long name of a group,0\n".repeat(6000));
    for (text, expected) in [
        ("v\tw\n4.001\t0.5\n", Ok("4.001\n")),
        ("v;w\n4,001;0,5\n", Ok("4.001\n")),
        ("k,v\na,4.001\n", Ok("4.001\n")),
        ("{\"v\":\"4.001\"}\n", Ok("4.001\n")),
        ("k,v\na,4.001\nb,\"0,5\"\n", Ok("4001.5\n")),
        ("k,v\na,\"4,001\"\n", Err("--decimal")),
        ("v,w\n4.001,\"0,5\"\n", Err("--decimal")),
        ("rank;v\n1.;4.001\n", Err("--decimal")),
        (&late, Err("--decimal")),
    ] {
        check(&[("a.txt", text)], "sum --of v", expected);
    }
    check(&[("a.csv", "avg_v\n1.125\n")], "sum --of avg_v", Ok("1.125\n"));
}

#[test]
fn whitespace_in_quotes_is_data() {
    let table =
        [("a.csv", "n,k\n\" 1 \",\" a\"\n\"2\", a \n4,\" a\" \n8, \" a\"\n16,\"\"\"b\"\" \"\r\n")];
    check(&table, "sum --by k --of n", Ok("\" a\",13\n\"\"\"b\"\" \",16\na,2\n"));
    let objects = [("a.jsonl", "{\"k\":\" x\"}\n{\"k\":\"x\"}\n")];
    check(&objects, "distinct --of k --min k", Ok("2,\" x\"\n"));
    check(&objects, "--columns k --mapper cat --reduces 0", Ok(" x\nx\n"));
}

#[test]
fn reads_json_as_programs_write_it() {
    let files = [
        ("a.jsonl", r#"{"k":"NaN \ud83d\ude00\ud83d","loss":NaN,"\udc00":[-Infinity]}"#),
        ("b.jsonl", r#"{"k":"\ude00\\ud83d","v":2}"#),
    ];
    check(&files, "sum --by k --of v", Ok("NaN \u{1f600}\u{fffd},\n\u{fffd}\\ud83d,2\n"));
    check(&files, "sum --of w", Err("no column `w`"));
    check(&files, "sum --of loss", Err("`NaN` in column `loss`"));
    check(&files, "count --of loss --null NaN", Ok("0\n"));
}

#[test]
fn two_digit_years_need_the_date_order() {
    let files = [("a.csv", "day\n12/1/19\n9/30/19\n1/2/99\n")];
    check(&files, "max --of day", Err("--dates mdy"));
    check(&files, "max --of day --min day --dates mdy", Ok("12/1/19,1/2/99\n"));
}

#[test]
fn column_name_may_contain_a_comma() {
    let dir = Directory::with_files(&[("a.csv", "\"City, State\",n\n\"Reno, NV\",1\n")]);
    let count = |by: &str| {
        dir.succeed(&format!("mr run count --by '{by}' --input a.csv --output-file -")).0
    };
    assert_eq!(count("City, State"), "\"City, State\",count\n\"Reno, NV\",1\n");
    assert_eq!(count("n,\"City, State\""), "n,\"City, State\",count\n1,\"Reno, NV\",1\n");
}

#[test]
fn bad_rows_are_set_aside_up_to_the_limit() {
    let dir =
        Directory::with_files(&[("a.csv", "k,v\na,1\na,NaN\n"), ("b.csv", "k,v\na,2\n=x,3,4\n")]);
    dir.succeed("tar czf b.tgz b.csv");
    for mode in ["", "--processes"] {
        let query = format!("mr run sum --of v --input a.csv b.tgz --output out --quiet {mode}");
        dir.fail(&query, &["line 3", "--bad-rows"]);
        dir.fail(&format!("{query} --bad-rows 1"), &["more than 1 bad rows"]);
        assert!(!dir.path("out").exists());
        let (sum, warning) = dir.succeed(&format!("{query} --bad-rows 2; mr cat out"));
        assert!(sum == "3\n" && warning.contains("2, in out/_bad-rows.csv"), "{sum}{warning}");
        assert_eq!(
            dir.read("out/_bad-rows.csv"),
            "file,line,reason,row\na.csv,3,`NaN` in column `v` is not a number,\"a,NaN\"\n\
             b.tgz/b.csv,3,\"the row has 3 cells, but the table has 2 columns\",\"'=x,3,4\"\n"
        );
        dir.succeed("mr run count --input out --output-file - | grep -x 1; rm -r out");
    }
}

#[test]
fn unused_options_are_refused() {
    let dir = sales();
    for (job, option) in [
        ("sort", "--order -n"),
        ("wc", "--top 1"),
        ("wc", "--delimiter ,"),
        ("wc", "--key-fields 2"),
        ("sum --of amount", "--reducer cat"),
        ("sum --of amount", "--cmdenv A=1"),
        ("sum --of amount", "--type text"),
        ("sum --of amount", "--skip-bad-records"),
        ("count", "--decimal comma"),
        ("aggregate --count", "--of amount"),
        ("--mapper cat --reduces 0", "--key-fields 2"),
        ("--mapper cat --reduces 0 --json-rows", "--bad-rows 1"),
        ("wc --sequential", "--json"),
    ] {
        let flag = option.split(' ').next().expect("a flag");
        dir.fail(&format!("mr run {job} {option} --input sales.csv --output out"), &[flag]);
    }
}

/// The recipe for a join in the manual.
#[test]
fn documented_join_works() {
    let manual = include_str!("../../../../../docs/guide/tables-and-batches.md");
    let (_, recipe) = manual.split_once("```sh\n").expect("a recipe");
    let (recipe, _) = recipe.split_once("```").expect("its end");
    let dir = Directory::with_files(&[
        ("customers.csv", "name,id\n\"Lee, Ann\",1\nBo,2\nCy,3\n"),
        ("orders.csv", "customer,amount\n2,5\n1,7.125\n2,0.5\n9,1\n"),
    ]);
    let (result, _) = dir.succeed(&recipe.replace("kontiki mr", "mr"));
    assert_eq!(result, "name,sum_amount\nBo,5.5\n\"Lee, Ann\",7.125\n");
}

#[test]
fn archives_give_all_their_lines_or_fail() {
    let dir = Directory::with_files(&[("a.txt", "one\ntwo")]);
    dir.succeed(
        "ln a.txt b.txt; ln a.txt c.txt; tar cf links.tar a.txt b.txt c.txt; tar czf nested.tgz links.tar
         mkdir sub; (cd sub; tar -Pcf ../parent.tar ../a.txt); cat parent.tar links.tar > twice.tar
         cp a.txt holes; truncate -s 1M holes; tar -S --format=gnu -cf sparse.tar holes
         python3 -c \"import gzip, lzma, zipfile, zlib
text = open('a.txt', 'rb').read()
open('a.deflate', 'wb').write(zlib.compress(text))
open('a.lzma', 'wb').write(lzma.compress(text, lzma.FORMAT_ALONE))
open('a.orc', 'wb').write(b'ORC\\x11\\0\\0')
stored = gzip.compress(open('links.tar', 'rb').read(), 0)
open('changed.tgz', 'wb').write(stored.replace(b'one\\n', b'two\\n'))
for name, members in [('two.zip', 'ab'), ('same.zip', 'aa')]:
    with zipfile.ZipFile(name, 'w') as archive:
        for member in members: archive.writestr(member, text)
open('list.zip', 'wb').write(b'QK\\1\\2'.join(open('two.zip', 'rb').read().rsplit(b'PK\\1\\2', 1)))\"",
    );
    let read =
        |name: &str| format!("mr run --mapper cat --reduces 0 --input {name} --output-file -");
    for (name, lines) in [
        ("links.tar", 6),
        ("nested.tgz", 6),
        ("parent.tar", 2),
        ("twice.tar", 8),
        ("sparse.tar", 2),
        ("a.deflate", 2),
        ("a.lzma", 2),
        ("two.zip", 4),
    ] {
        assert_eq!(dir.succeed(&read(name)).0.lines().count(), lines, "{name}");
    }
    for (name, cause) in [
        ("changed.tgz", "checksum"),
        ("list.zip", "damaged"),
        ("same.zip", "duplicate"),
        ("a.orc", "ORC"),
    ] {
        dir.fail(&read(name), &[name, cause]);
    }
}
