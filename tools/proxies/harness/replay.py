"""Plays scenarios from files, such as the one that a failure has named."""

import argparse
import dataclasses
import json
import os
from pathlib import Path

from proxies.fixtures import builds
from proxies.harness import runner
from proxies.harness.campaign import Campaign, create_parser
from proxies.harness.scenario import OURS, Scenario


def main() -> int:
    parser = create_parser(__doc__)
    parser.add_argument("files", nargs="+", type=Path, metavar="FILE")
    parser.add_argument("--play", action="store_true", help=argparse.SUPPRESS)
    # The results must not replace the directory that holds the file.
    parser.set_defaults(out=parser.get_default("out").with_name("replays"))
    args = parser.parse_args()
    scenarios = []
    for file in args.files:
        try:
            scenarios.append(Scenario.from_json(file.read_text()))
            runner.validate(scenarios[-1])
        except (OSError, ValueError, TypeError, KeyError) as error:
            parser.error(f"failed to read the scenario {file}: {error!r}; harness/scenario.py describes the format")
    if args.play:
        sides = {OURS: builds.of_commit(args.build) if args.build else builds.THIS}
        sides |= {commit: builds.of_commit(commit) for commit in args.release}
        home = args.files[0].parent
        (home / "result.json").write_text(json.dumps(dataclasses.asdict(runner.play(scenarios[0], sides, home))))
        # The end of the sandbox stops every process and thread.
        os._exit(0)
    campaign = Campaign(args)
    campaign.run(scenarios)
    campaign.print_outcomes()
    return campaign.finish()
