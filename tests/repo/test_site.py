"""The manual as a static site."""

import re
import subprocess
import sys

import pytest

from tests.support.paths import ROOT


def site_of(root, guide):
    pages = {
        "README.md": "# Front\n\nRead [the guides](docs/how-to/).\n",
        "CHANGELOG.md": "# Changelog\n",
        "docs/README.md": "# Manual\n\n## Guide\n\n[second](how-to/b.md), then [first](how-to/a.md)\n"
        "\n## Reference\n\n[changes](../CHANGELOG.md), and [the first again](how-to/a.md)\n",
        "docs/how-to/a.md": f"# Guide A\n\n{guide}\n",
        "docs/how-to/b.md": "# Guide B\n\n## What a `--flag` does\n\nA quorum.\n",
    }
    for name, text in pages.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    command = [sys.executable, "-m", "scripts._site", "site"]
    return subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)


@pytest.mark.long(3)
def test_the_site_has_a_search_and_loads_nothing_from_elsewhere(tmp_path):
    assert site_of(tmp_path, "[it](b.md#what-a---flag-does)").stderr == ""
    front = (tmp_path / "site" / "index.html").read_text()
    assert 'href="docs/how-to/a.html"><span class="std std-doc">the guides' in front
    assert front.index("Guide B") < front.index("Guide A"), "the order of the index"
    assert re.findall(r'caption-text">([^<]+)', front) == ["Guide", "Reference"]
    assert front.count(">Guide A</a>") == 1
    assert "quorum" in (tmp_path / "site" / "searchindex.js").read_text()
    for path in tmp_path.glob("site/**/*.[hc][ts][ms]*"):
        assert not re.findall(r'src="http|<link[^>]*"http|url\("?http', path.read_text()), path


@pytest.mark.long(3)
def test_a_broken_link_fails_the_build(tmp_path):
    ended = site_of(tmp_path, "[a](no-page.md) [b](b.md#no-heading) ![c](no-picture.svg)")
    assert ended.returncode == 1
    assert re.findall(r"no-\w+", ended.stderr) == ["no-picture", "no-page", "no-heading"]
    assert not (tmp_path / "site").exists()


@pytest.mark.long(100)
def test_the_whole_manual_builds_without_a_broken_link(tmp_path):
    command = [sys.executable, "-m", "scripts._site", tmp_path]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stderr) == (0, "")
    pages = sorted(page.relative_to(ROOT).with_suffix("") for page in ROOT.glob("docs/**/*.md"))
    assert [page for page in pages if not (tmp_path / f"{page}.html").exists()] == []
    front = (tmp_path / "index.html").read_text()
    sidebar = re.findall(r'toctree-l1[^>]*><a [^>]*href="(?:\S*/)?([^/]+)\.html"', front)
    assert sidebar[:4] == ["README", "tutorial", "dashboard", "laboratory"]
    assert sidebar.index("operate") < sidebar.index("commands") < sidebar.index("findings")
