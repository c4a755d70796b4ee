//! The `mapreduce` suite: correctness, crash tolerance, speed and memory limits.

mod large_sort;
mod mrjob;
mod processes;
mod scale;
mod side_by_side;

use super::{Item, minutes};

pub static ITEMS: [Item; 11] = [
    Item {
        name: "words",
        title: "word count and index: any split size matches an independent implementation",
        timeout: minutes(20),
        run: processes::words,
    },
    Item {
        name: "labs",
        title: "the cases of the course's test script as real processes, 50 trials in a row",
        timeout: minutes(55),
        run: processes::labs,
    },
    Item {
        name: "kills",
        title: "workers and the coordinator killed, a worker stopped beyond its lease: same output",
        timeout: minutes(30),
        run: processes::kills,
    },
    Item {
        name: "costs",
        title: "a killed worker costs at most 35 %, one that is ten times slower at most 50 %",
        timeout: minutes(30),
        run: processes::costs,
    },
    Item {
        name: "damage",
        title: "shuffle files with any byte flipped, zeroed or cut off: never a wrong output",
        timeout: minutes(20),
        run: processes::damage,
    },
    Item {
        name: "streaming",
        title: "Python and awk jobs match the equivalent shell pipeline",
        timeout: minutes(10),
        run: processes::streaming,
    },
    Item {
        name: "mrjob",
        title: "a word count of mrjob's, unchanged",
        timeout: minutes(10),
        run: mrjob::run,
    },
    Item {
        name: "speed",
        title: "near the speed of a program written for the task, many times Spark's",
        timeout: minutes(30),
        run: side_by_side::run,
    },
    Item {
        name: "large-sort",
        title: "4 GB sorted with 128 MiB under a hard limit",
        timeout: minutes(20),
        run: large_sort::run,
    },
    Item {
        name: "many-tasks",
        title: "10,000 maps and 10,000 reduces: little memory, 10,000 tasks a second",
        timeout: minutes(10),
        run: scale::run,
    },
    Item {
        name: "machines",
        title: "no shared files: reducers fetch, and maps of a dead machine run again",
        timeout: minutes(10),
        run: processes::machines,
    },
];
