"""G7: an auditor who trusts only the first officers gets the true history, and no forgery passes."""

from __future__ import annotations

import base64
import copy
import hashlib
import itertools
import json
import shlex
import shutil
from dataclasses import replace
from html.parser import HTMLParser

import orjson
import pytest

from hsm_pool.tools.audit_export.layout import InputRefused
from hsm_pool.tools.audit_history import evidence, exports, history, report
from hsm_pool.tools.audit_history.evidence import Contradiction, Records
from hsm_pool.tools.audit_history.history import GapKind, OtherOfficers
from hsm_pool.tools.audit_history.trust import Anchors
from security_domain import approval, submission
from security_domain.officers import thumbprint_of
from tests.integration.audit_history import stories
from tests.integration.audit_history.stories import ASSIGNMENT, anchors, certificates, officer_options, tell
from tests.support import forked_cli

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def story(make_api_pool, tmp_path_factory):
    return stories.root_ca(make_api_pool, tmp_path_factory.mktemp("root-ca"))


def verify(*arguments, cwd):
    """Run the command in a directory without a pool."""
    return forked_cli.run(["audit", "verify", *map(str, arguments), "--data-dir", "none"], cwd)


def outcome(result):
    """Return the exit code, the result's "ok" and the error's reason of a run with --json."""
    reason = result.returncode and json.loads(result.stderr.splitlines()[-1])["error"]["reason"]
    return result.returncode, json.loads(result.stdout.splitlines()[0])["ok"], reason or ""


def thumbprints(people):
    return [person["thumbprint"] for person in people]


def of(officers):
    return list(map(thumbprint_of, certificates(officers)))


def kinds(told):
    return {gap.kind for gap in told.gaps}


# -- honest histories ----------------------------------------------------------------------


def test_one_command_tells_the_whole_history(story, tmp_path):
    trusted = officer_options(story.first, tmp_path)
    result = verify(*trusted, story.recovered, story.lost, "--key", "ROOT", "--json", cwd=tmp_path)
    assert outcome(result) == (5, False, "NEEDS_ATTENTION"), result.stderr
    told = json.loads(result.stdout.splitlines()[0])["history"]
    assert told["gaps"] == [], "an ordinary history gets no warning"
    assert [pool["basis"] for pool in told["pools"]] == ["officers"] * 2

    activation, generation, recovery = told["ceremonies"]
    assert told["approved"] == [each["ceremony_id"] for each in told["ceremonies"]]
    assert (activation["purpose"], thumbprints(activation["signed_by"])) == ("activation", of(story.first))
    assert thumbprints(generation["signed_by"]) == of(story.first[:3])
    assert thumbprints(generation["confirmed_by"]) == of(story.second)
    assert (recovery["deciding"]["required"], thumbprints(recovery["signed_by"])) == (3, of(story.second[2:]))

    (key,) = told["keys"]
    (version,) = key["versions"]
    assert (key["exportable"], version["origin"]) == ("never", "generated")
    assert version["public_key_fingerprint"] == hashlib.sha256(story.root_key_der).hexdigest()
    uses = [(use["operation"], use["caller"], use["succeeded"]) for use in key["uses"]]
    assert uses == [("KeySign", "client/application", 2)]

    (restore,) = told["recoveries"]
    assert (restore["content"], restore["loss"]["is_complete"]) == ("equal", True)
    assert [each["subject"] for each in restore["loss"]["revocations"]] == ["issuing", ASSIGNMENT]
    assert [each["subject"] for each in restore["loss"]["other_changes"]] == ["later"]
    assert restore["loss"]["officer_changes"] == []
    assert len(told["firmware"]) == 6
    assert len({each["measurement"] for each in told["firmware"]}) == 1


class Page(HTMLParser):
    def __init__(self, text):
        super().__init__()
        self.tags, self.attributes, self.text = set(), set(), []
        self.feed(text)

    def handle_starttag(self, tag, attrs):
        self.tags.add(tag)
        self.attributes.update(name for name, _ in attrs)

    def handle_data(self, data):
        self.text.append(data.strip())


def test_the_page_has_the_whole_report_and_names_stay_text(story, tmp_path):
    arguments = (story.lost, story.recovered, *officer_options(story.first, tmp_path), "--key", "root")
    result = verify(*arguments, "--html", "report.html", cwd=tmp_path)
    assert result.returncode == 5, result.stderr
    content = (tmp_path / "report.html").read_text()
    page = Page(content)
    assert not page.tags & {"script", "link", "img", "a"}
    assert not page.attributes & {"src", "href"}
    shown = '<script>alert("x")</script>\\x1b[2J\\n\\u202e'
    for text in (result.stdout, "\n".join(page.text)):
        assert shown in text
        assert not {"\x1b", "\u202e"} & set(text)
    sections = report.write(tell([story.lost, story.recovered], anchors(story.first), ["root"])).sections
    lines = [
        line for section in sections for each in section.entries for line in (each.headline, *each.details)
    ]
    assert {line for line in lines if line.isprintable()} <= set(page.text)

    (printed,) = (line for line in page.text if line.startswith("mhsm audit verify"))
    assert forked_cli.run(shlex.split(printed)[1:], tmp_path).stdout == result.stdout
    assert verify(*arguments, "--html", "report.html", cwd=tmp_path).returncode == 1
    assert (tmp_path / "report.html").read_text() == content


def test_the_command_succeeds_only_if_nothing_needs_attention(story, tmp_path):
    trusted = officer_options(story.first, tmp_path)
    seen = set()
    for source, recovered in itertools.product([story.before_backup, story.lost], [[], [story.repaired]]):
        paths = [source, *recovered]
        first, *_ = report.write(tell(paths, anchors(story.first))).sections
        exit_code, is_ok, _ = outcome(verify(*paths, *trusted, "--json", cwd=tmp_path))
        assert (exit_code == 0) == is_ok == (first.title != "Needs attention")
        seen.add(exit_code)
    assert seen == {0, 5}


def test_a_repeated_revocation_no_longer_needs_attention(story):
    def attention(*paths):
        first, *_ = report.write(tell(paths, anchors(story.first))).sections
        (entry,) = first.entries
        return [name for name in ("issuing", ASSIGNMENT) if any(name in line for line in entry.details)]

    assert attention(story.lost, story.recovered) == ["issuing", ASSIGNMENT]
    assert attention(story.lost, story.repaired) == [ASSIGNMENT]


def test_a_recovery_with_an_outdated_file_lacks_the_change_of_officers(story):
    told = tell([story.lost, story.recovered_with_old_file], anchors(story.first))
    (recovery,) = told.recoveries
    assert [each.purpose for each in recovery.loss.officer_changes] == ["new_generation"]


def test_several_exports_of_one_pool_count_each_record_once(story):
    single = tell([story.lost, story.repaired], anchors(story.first), ["root", "issuing"])
    paths = [story.repaired, story.lost, story.before_backup, story.recovered, story.lost]
    several = tell(paths, anchors(story.first), ["root", "issuing"])
    assert replace(several, pools=()) == replace(single, pools=())


def test_an_export_from_before_the_backup_proves_nothing_about_later_changes(story):
    told = tell([story.before_backup, story.recovered], anchors(story.first))
    (recovery,) = told.recoveries
    assert recovery.content == "as_stated"
    assert (recovery.loss, kinds(told)) == (None, {GapKind.MISSING_POOL})
    assert report.write(told).tone == "warn"


def without(export, copy, *, partitions=(), files=()):
    """Return a copy of an export that is not sealed, and lacks these logs and files."""
    shutil.copytree(
        export, copy, ignore=shutil.ignore_patterns(*files, *map("partition-{}".format, partitions))
    )
    manifest = json.loads((copy / "export.json").read_text())
    (copy / "export.json").write_text(json.dumps(manifest | {"missing_partitions": partitions, "seals": []}))
    return copy


def test_partial_exports_of_one_pool_complete_each_other(story, tmp_path):
    """Each of three stopped machines has one log, and an export of release 2.0 has only one root."""
    machines = [without(story.lost, tmp_path / str(own), partitions=[*{0, 1, 2} - {own}]) for own in range(3)]
    old = without(story.before_backup, tmp_path / "old", files=["platform-root.crt", "client-ca.crt"])
    for paths, expected in (
        (machines, {GapKind.UNSEALED_EXPORT}),
        (machines[:2], {GapKind.UNSEALED_EXPORT, GapKind.UNREAD_LOG}),
        ([machines[0], story.lost], set()),
        ([old, story.lost], set()),
        ([story.lost, old], set()),
    ):
        told = tell(paths, anchors(story.first))
        assert (len(told.pools), kinds(told)) == (1, expected)


def test_an_anchor_is_compared_with_the_newest_export_of_its_pool(story, tmp_path):
    options = ("--anchor", story.backup / "manifest.json", *officer_options(story.first, tmp_path))
    for order in itertools.permutations([story.before_backup, story.lost]):
        result = verify(*order, story.recovered, *options, "--json", cwd=tmp_path)
        assert outcome(result) == (5, False, "NEEDS_ATTENTION")
    assert verify(story.recovered, *options, cwd=tmp_path).returncode == 1


@pytest.mark.parametrize(("is_sealed", "exit_code"), [(True, 6), (False, 5)])
def test_a_deleted_log_cannot_be_declared_lost(story, tmp_path, is_sealed, exit_code):
    forged = (shutil.copytree if is_sealed else without)(story.lost, tmp_path / "forged")
    log_id = exports.read(forged)[0].logs[1].log_id
    shutil.rmtree(forged / "partition-1")
    options = ("--known-lost", log_id, *officer_options(story.first, tmp_path))
    assert verify(forged, *options, cwd=tmp_path).returncode == exit_code


def test_converted_line_endings_are_named(story, tmp_path):
    converted = shutil.copytree(story.lost, tmp_path / "converted")
    for path in converted.rglob("*.jsonl"):
        path.write_bytes(path.read_bytes().replace(b"\n", b"\r\n"))
    result = verify(converted, *officer_options(story.first, tmp_path), cwd=tmp_path)
    assert result.returncode == 6
    assert "Windows line endings" in result.stderr


def test_the_later_officers_vouch_for_both_pools_but_not_for_the_activation(story):
    told = tell([story.lost, story.recovered], anchors(story.second))
    assert told.is_proved
    assert [each.purpose for each in told.ceremonies if each.ceremony_id in told.approved] == ["recovery"]


def test_a_root_certificate_alone_approves_no_ceremony_and_leaves_the_keys_origin_open(story, tmp_path):
    root = story.recovered / "owner-root.crt"
    result = verify(story.recovered, "--owner-root", root, "--key", "issuing", "--json", cwd=tmp_path)
    told = json.loads(result.stdout)["history"]
    assert (told["pools"][0]["basis"], told["approved"]) == ("owner_root", [])
    assert told["keys"][0]["exportable"] == "unknown"
    assert told["recoveries"][0]["loss"] is None
    assert [gap["kind"] for gap in told["gaps"]] == ["missing_pool", "unknown_key"]
    assert result.returncode == 5


@pytest.mark.parametrize(
    ("pools", "officers", "exit_code"),
    [
        (["lost", "recovered"], None, 5),
        (["recovered"], "second", 5),
        (["recovered"], "first", 6),
        (["of_strangers"], "first", 6),
        (["lost", "recovered", "of_strangers"], "first", 6),
    ],
)
def test_a_pool_outside_the_chain_of_trust_has_no_history(story, tmp_path, pools, officers, exit_code):
    trusted = officer_options(getattr(story, officers), tmp_path) if officers else []
    paths = [getattr(story, name) for name in pools]
    result = verify(*paths, *trusted, "--html", "page.html", "--json", cwd=tmp_path)
    assert result.returncode == exit_code
    assert (tmp_path / "page.html").exists() == (exit_code == 5)
    if exit_code == 5:
        printed = json.loads(result.stdout.splitlines()[0])
        assert (printed["ok"], printed["history"]["ceremonies"]) == (False, [])


def test_the_auditor_must_trust_exactly_the_first_officers(story):
    for wrong in (story.first[:3], story.first[1:], [*story.first, story.second[-1]]):
        with pytest.raises(OtherOfficers):
            tell([story.lost, story.recovered], anchors(wrong))


# -- forgeries of files --------------------------------------------------------------------


def is_rejected(paths, story):
    try:
        return not tell(paths, anchors(story.first)).is_proved
    except (Contradiction, InputRefused):
        return True


def line_forgeries(lines, position):
    before, line, after = lines[:position], lines[position], lines[position + 1 :]
    yield "removed", [*before, *after]
    yield "repeated", [*before, line, line, *after]
    yield "appended", [*lines, line]
    yield "reordered", [*before[:-1], line, *before[-1:], *after]
    yield "changed", [*before, line.replace(b'"time":"2', b'"time":"1'), *after]


def test_every_kind_of_record_is_protected(story, tmp_path, full):
    accepted, tried = [], set()
    for source, other in ((story.lost, story.recovered), (story.recovered, story.lost)):
        forged = shutil.copytree(source, tmp_path / source.name)
        for path in sorted(forged.glob("partition-*/records-*")):
            honest = path.read_bytes()
            lines = honest.splitlines(keepends=True)
            for position, line in enumerate(lines[1:], 1):
                record = orjson.loads(line)
                kind = (record["operationName"], *(sorted(record["properties"]) if full else ()))
                if kind not in tried:
                    tried.add(kind)
                    for name, changed in line_forgeries(lines, position):
                        path.write_bytes(b"".join(changed))
                        if exports.read(forged)[1] and not is_rejected([forged, other], story):
                            accepted.append((kind, name))
            path.write_bytes(honest)
        assert not is_rejected([forged, other], story)
    assert {"SubmitShare", "KeyUpdate", "CommitRestore"} <= {kind[0] for kind in tried}
    assert accepted == []


def test_every_file_is_protected(story, tmp_path):
    """A file that only repeats what other files prove may be missing, if the history stays the same."""
    forged = shutil.copytree(story.lost, tmp_path / "forged")
    honest_history = tell([forged, story.recovered], anchors(story.first))
    accepted = []
    for path in sorted(filter(lambda path: path.is_file(), forged.rglob("*"))):
        honest = path.read_bytes()
        other = story.of_strangers / path.relative_to(forged)  # a young pool has no peers.json yet
        theirs = (other if other.exists() else other.with_stem("peers-after")).read_bytes()
        for name, content in {
            "replaced": theirs,
            "halved": honest[: len(honest) // 2],
            "removed": None,
        }.items():
            path.unlink() if content is None else path.write_bytes(content)
            if not is_rejected([forged, story.recovered], story):
                told = tell([forged, story.recovered], anchors(story.first))
                if name == "replaced" or replace(told, pools=()) != replace(honest_history, pools=()):
                    accepted.append((path.name, name))
            path.write_bytes(honest)
    assert accepted == []


# -- forgeries by someone who can sign the logs --------------------------------------------


@pytest.fixture(scope="module")
def pools(story):
    """The evidence of the lost and the recovered pool, each with all its records."""
    found = []
    for path in (story.lost, story.recovered):
        files = path.glob("partition-*/records-*")
        lines = dict.fromkeys(line for file in files for line in file.read_bytes().splitlines()[1:])
        found.append((exports.read(path)[1], list(map(orjson.loads, lines))))
    return found


def signed_again(pool, documents, **changes):
    """Return the evidence that the logs would give if their signer had written ``documents``."""
    records = Records()
    for document in documents:
        records.add(orjson.dumps(document), document["properties"].get("sequence", 0))
    return replace(pool, records=records, **changes)


def results(documents):
    return [each["properties"] for each in documents if "ceremonyResult" in each["properties"]]


def verdict(pools, story):
    try:
        return "proved" if history.tell(pools, anchors(story.first)).is_proved else "not proved"
    except Contradiction:
        return "broken"


def result_forgeries(properties, others, stranger):
    """Yield functions that each falsify one claim of a ceremony's record."""
    result = properties["ceremonyResult"]
    certificate = base64.b64encode(stranger.certificate_der).decode()

    def setting(path, value):
        def forge(fields):
            for name in path[:-1]:
                fields = fields[name]
            fields[path[-1]] = value

        return path, forge

    yield setting(["ceremonyId"], "0" * 32)
    for purpose in sorted(submission.PURPOSES - {properties["ceremonyPurpose"]}):
        yield setting(["ceremonyPurpose"], purpose)
    for prefix in [["ceremonyResult"]] + [["ceremonyResult", "previous"]] * ("previous" in result):
        officers = result["previous" if len(prefix) == 2 else "officers"]
        officers = officers["officers"] if len(prefix) == 2 else officers
        yield setting([*prefix, "required"], 2)
        yield setting([*prefix, "generation"], 9)
        yield setting([*prefix, "fileDigest"], "0" * 64)
        for changed in (
            officers[:-1],
            officers[::-1],
            [*officers, certificate],
            [certificate, *officers[1:]],
        ):
            yield setting([*prefix, "officers"], changed)
    approvals = result["approvals"]
    for changed in ([], approvals[1:], [approvals[1], *approvals[1:]], None, [{}]):
        yield setting(["ceremonyResult", "approvals"], changed)
    first = ["ceremonyResult", "approvals", 0]
    yield setting([*first, "signature"], approvals[1]["signature"])
    statement = approval.Statement.parse(approvals[0]["statement"])
    yield setting(first, approval.sign(statement, stranger.key).to_document())
    own = replace(statement, officer=thumbprint_of(stranger.certificate_der))
    yield setting(first, approval.sign(own, stranger.key).to_document())
    for other in others:
        yield setting(first, other["ceremonyResult"]["approvals"][0])
        yield setting(["ceremonyResult"], other["ceremonyResult"])


def test_the_signer_of_a_log_cannot_forge_a_ceremony(story, pools, other_officers):
    honest = [signed_again(*each) for each in pools]
    assert verdict(honest, story) == "proved"
    every = [result for _, documents in pools for result in results(documents)]
    assert len(every) == 3
    accepted = []
    for number, (pool, documents) in enumerate(pools):
        for position, properties in enumerate(results(documents)):
            others = [each for each in every if each is not properties]
            for name, forge in result_forgeries(properties, others, other_officers[0]):
                forged = copy.deepcopy(documents)
                forge(results(forged)[position])
                if (
                    verdict([*honest[:number], signed_again(pool, forged), *honest[number + 1 :]], story)
                    == "proved"
                ):
                    accepted.append((properties["ceremonyPurpose"], name))
            without = [each for each in documents if each["properties"] is not properties]
            if (
                verdict([*honest[:number], signed_again(pool, without), *honest[number + 1 :]], story)
                == "proved"
            ):
                accepted.append((properties["ceremonyPurpose"], "removed"))
    assert accepted == []


@pytest.mark.parametrize("root", ["owner", "platform"])
def test_true_ceremonies_do_not_vouch_for_a_log_under_other_roots(story, pools, root):
    pool, documents = pools[0]
    assert verdict([signed_again(pool, documents, roots={**pool.roots, root: "0" * 64})], story) == "broken"


def test_two_officers_cannot_invent_a_pool_that_needs_only_two(story, pools):
    pool, documents = copy.deepcopy(pools[0])
    activation, generation = results(documents)
    result = activation["ceremonyResult"]
    result["required"] = 2
    statements = [approval.Statement.parse(each["statement"]) for each in result["approvals"]]
    digest = submission.officers_digest(of(story.first), 2)
    signed = [
        approval.sign(replace(statement, officers_digest=digest), officer.key).to_document()
        for statement, officer in zip(statements, story.first, strict=True)
    ]
    documents = [each for each in documents if each["properties"] is not generation]
    for count, expected in ((2, "not proved"), (4, "not proved"), (5, "proved")):
        result["approvals"] = signed[:count]
        assert verdict([signed_again(pool, documents)], story) == expected


@pytest.mark.parametrize("field", ["restoredDigest", "contentDigest", "sequence", "poolId", "objects"])
def test_a_restore_must_agree_with_its_backup(story, pools, field):
    pool, documents = copy.deepcopy(pools[1])
    (restore,) = (each["properties"] for each in documents if "restoredDigest" in each["properties"])
    fields = restore if field == "restoredDigest" else restore["backup"]
    fields[field] += 1 if isinstance(fields[field], int) else "0"
    if field == "contentDigest":
        restore["restoredDigest"] = fields[field]
    expected = "not proved" if field == "restoredDigest" else "broken"
    assert verdict([signed_again(*pools[0]), signed_again(pool, documents)], story) == expected


def test_two_exports_of_one_pool_must_agree(pools):
    pool, documents = pools[0]
    forked = copy.deepcopy(documents)
    del next(each for each in forked if each["operationName"] == "KeyUpdate")["properties"]["revokes"]
    with pytest.raises(Contradiction):
        evidence.merge([signed_again(pool, documents), signed_again(pool, forked)])


def test_missing_changes_and_old_releases_leave_no_all_clear(story, pools):
    (lost, documents), recovered = pools

    def told_with(kept):
        records = Records(["root"])
        for document in kept:
            records.add(orjson.dumps(document), document["properties"].get("sequence", 0))
        return history.tell(
            [replace(lost, records=records), signed_again(*recovered)], anchors(story.first), ["root"]
        )

    assert told_with(documents).keys[0].exportable == "never"
    with_gap = told_with([each for each in documents if each["operationName"] != "KeyUpdate"])
    assert (kinds(with_gap), with_gap.keys[0].exportable) == (
        {GapKind.MISSING_CHANGES, GapKind.MISSING_POOL},
        "unknown",
    )
    assert not with_gap.recoveries[0].loss.is_complete
    old = copy.deepcopy(documents)
    del next(each for each in old if each["operationName"] == "PartitionServe")["properties"]["release"]
    assert (kinds(told_with(old)), told_with(old).keys[0].exportable) == (
        {GapKind.EARLIER_RELEASE},
        "unknown",
    )
    exportable = copy.deepcopy(documents)
    next(each for each in exportable if each["operationName"] == "KeyCreate")["properties"]["exportable"] = (
        True
    )
    assert told_with(exportable).keys[0].exportable == "yes"


def test_nothing_is_trusted_by_default(pools):
    told = history.tell([signed_again(*each) for each in pools], Anchors())
    assert kinds(told) == {GapKind.UNTRUSTED_POOL}
