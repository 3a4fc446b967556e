"""Fixtures that apply to every test of a file that imports them."""

import pytest


@pytest.fixture(autouse=True)
def working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(autouse=True)
def directory_and_cache(tmp_path, tmp_path_factory, monkeypatch):
    """The tests share one cache for what an adapter compiles."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path_factory.getbasetemp() / "cache"))
