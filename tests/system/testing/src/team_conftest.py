"""A conftest.py with an option of its own, which shows each time that it is loaded."""

print("conftest.py is loaded")


def pytest_addoption(parser):
    parser.addoption("--flavor")
