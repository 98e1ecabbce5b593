"""Mutated SQL statements and column declarations."""

from __future__ import annotations

from random import Random

from ratchet.errors import SpecError
from ratchet.spec.columns import parse_columns
from ratchet.spec.statement import statement_of
from ratchet.spec.tokens import tokens_of
from tests.fuzz.cases import Case, mutate

_STATEMENTS = [
    "select id , amount * 2 as amount from records where amount > 0 ;",
    "select all r . * , `a``b` _n from shop . orders as r -- comment\n where a in ( 1 , 'it''s' , r'\\' )",
    "select v . pos as _n , v . x from records lateral view outer posexplode ( items ) v as pos , x where x . y",
    "select /* a /* b */ */ stack ( 2 , a , b ) as ( c , d ) , extract ( year from at ) y from records",
    'select case when a [ 0 ] then "x\\"" else current_date end , filter ( a , x -> x > 1 ) from records r',
]
_DECLARATIONS = [
    'id bigint not null , at timestamp ( millis ) strict from "@meta" . "a""b" , h string from _headers . name',
    "a array < map < string , struct < x : decimal ( 9 , 2 ) not null , y : json > > > from _key",
]
_WORDS = sorted({word for text in _STATEMENTS + _DECLARATIONS for word in text.split(" ")})
_WORDS += "group by join over union distinct limit rand sum table values identifier /*+ |> ${ ` `` ' \" ß \x1c".split(
    " "
)
_TOKENS = [word.encode() for word in _WORDS]


def generate(random: Random) -> Case:
    text = random.choice(_STATEMENTS + _DECLARATIONS)
    words = text.split(" ")
    for _ in range(random.randrange(4)):
        start = random.randint(0, len(words))
        words[start : start + random.choice((0, 1, 1, 2, 50))] = random.choices(_WORDS, k=random.randrange(3))
    data = " ".join(words).encode()
    return Case([mutate(random, data, _TOKENS) if random.random() < 0.5 else data], {"ddl": text in _DECLARATIONS})


def check(case: Case) -> int:
    text = case.inputs[0].decode(errors="surrogateescape")
    try:
        result = parse_columns(text) if case.options["ddl"] else statement_of(text)
    except SpecError:
        return 0
    if isinstance(result, tuple):
        assert parse_columns(", ".join(map(str, result))) == result
    else:
        result.misfit(["orders"], ["id"])
        for expression in (*result.items, *result.generators, result.condition or ""):
            tokens_of(expression)  # Raises if a string, comment or parenthesis was cut in two.
    return 1
