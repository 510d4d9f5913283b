"""At which addresses a comrade misses another."""

import pytest

from node.links.address_book import AddressBook

HERE, OLD, NEW, OTHER = (f"10.0.0.{n}" for n in range(1, 5))


def meet(book, here=HERE, **others):
    book.note_members(others, ())
    book.note_present({"me": here, **others})


@pytest.fixture
def book():
    made = AddressBook({})
    meet(made, laptop=OLD, desk=OTHER)
    return made


@pytest.mark.parametrize("restarts", [False, True])
def test_a_laptop_is_missed_until_it_wakes_with_a_new_address(book, restarts):
    meet(book, desk=OTHER)  # It has slept for so long that it is no longer a member.
    book = AddressBook(book.to_store()) if restarts else book
    assert not book.is_vacated(OLD)
    meet(book, laptop=NEW, desk=OTHER)
    assert book.is_vacated(OLD) and AddressBook(book.to_store()).is_vacated(OLD)
    book.note_present({"me": HERE})
    assert not (book.is_vacated(NEW) or book.is_vacated(OTHER))


def test_a_machine_that_has_taken_the_old_address_is_missed_there(book):
    meet(book, laptop=NEW, desk=OLD)
    meet(book, laptop=NEW)
    assert not book.is_vacated(OLD)


def test_a_comrade_does_not_miss_itself(book):
    meet(book, here=NEW)
    assert book.is_vacated(HERE)


def test_a_forgotten_machine_is_missed_nowhere_until_it_returns(book):
    meet(book, laptop=NEW)
    book.note_present({"me": HERE})
    book.forget([NEW])
    assert book.is_vacated(OLD) and book.is_vacated(NEW) and not book.to_dial()
    meet(book, laptop=NEW)
    assert not book.is_vacated(NEW)


def test_a_contact_outlasts_membership_and_restarts_until_it_is_forgotten(book):
    assert book.note_contact(OLD, "laptop") and not book.note_contact(OLD, "laptop")
    meet(book, desk=OTHER)
    book = AddressBook(book.to_store())
    assert book.contacts == {OLD: "laptop"} and OLD not in book.to_dial().values()
    book.forget([OLD])
    assert not book.contacts


def test_a_contact_follows_its_comrade_and_is_forgotten_with_it(book):
    book.note_contact(OLD, "laptop")
    book.note_contact(NEW, "laptop")  # a forwarded port, which it does not announce
    assert book.contacts == {NEW: "laptop"}
    book.note_present({"me": HERE})
    book.forget([OLD])
    assert not book.contacts


def test_nobody_is_missed_at_an_address_behind_nat_unless_another_comrade_has_it(book):
    book.note_members({"laptop": OLD, "twin": OTHER, "desk": OTHER}, {"laptop", "twin"})
    book.note_present({"me": HERE})
    assert book.note_private([OLD, OTHER]) and not book.note_private([OLD, OTHER])
    book = AddressBook(book.to_store())
    assert book.to_dial() == {"desk": OTHER}
    assert book.is_vacated(OLD) and not book.is_vacated(OTHER)
