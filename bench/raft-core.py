#!/usr/bin/env python3
"""The Raft core against the `raft` crate: builds and runs `kontiki-raft-comparison`.

That program chooses its own rounds.
"""

import json

import runner


def main() -> None:
    parser = runner.parser(__doc__, "raft")
    parser.add_argument("--small", action="store_true", help="one run with a tenth of the entries")
    arguments = parser.parse_args()
    cargo = ["cargo", "run", "--release", "--locked", "--manifest-path", runner.ROOT / "Cargo.toml"]
    flags = ["--json", "--small"] if arguments.small else ["--json"]
    output = runner.output(*cargo, "-p", "kontiki-raft-comparison", "--", *flags, timeout=None)
    rows, figures = json.loads(output), {}
    for depth in sorted({row["depth"] for row in rows}):
        by_name = {row["name"]: row for row in rows if row["depth"] == depth}
        ours = by_name.pop("kontiki-raft")
        baseline = min(row["ns_best"] for row in by_name.values())
        figures[f"ns_per_entry_at_{depth}"] = round(ours["ns_best"])
        figures[f"share_of_raft_at_{depth}"] = round(ours["ns_best"] / baseline, 3)
        figures[f"allocations_at_{depth}"] = ours["allocations"]
    runner.write_json(arguments.out, runner.header() | {"rows": rows, "comparisons": figures})
    print(json.dumps(figures, indent=2))


if __name__ == "__main__":
    main()
