"""Builds the records of Kafka Connect's JSON and Avro converters from one schema and payload."""

from base64 import b64decode
from decimal import Decimal
from itertools import count

DECIMAL = "org.apache.kafka.connect.data.Decimal"
_AVRO = {"int16": "int", "int32": "int", "int64": "long"}
_names = count()


def plain(kind):
    return {"type": kind}


def decimal(scale):
    return {"type": "bytes", "name": DECIMAL, "parameters": {"scale": str(scale)}}


def temporal(name, kind="int64"):
    return {"type": kind, "name": f"io.debezium.time.{name}"}


def array(items):
    return {"type": "array", "items": items}


def mapping(values):
    return {"type": "map", "keys": plain("string"), "values": values}


def struct(**fields):
    return {"type": "struct", "fields": [{**schema, "field": name} for name, schema in fields.items()]}


def change(row, op="c", lsn=10):
    return {"op": op, "before": row if op == "d" else None, "after": None if op == "d" else row, "source": {"lsn": lsn}}


def change_schema(row):
    return struct(op=plain("string"), before=row, after=row, source=struct(lsn=plain("int64")))


def avro_schema(schema):
    node = {"type": _AVRO.get(schema["type"], schema["type"])}
    if "name" in schema:
        node |= {"connect.name": schema["name"], "connect.parameters": schema.get("parameters", {})}
    if schema.get("name") == DECIMAL:
        node |= {"logicalType": "decimal", "precision": 64, "scale": int(schema["parameters"]["scale"])}
    if "fields" in schema:
        fields = [{"name": each["field"], "type": ["null", avro_schema(each)]} for each in schema["fields"]]
        node |= {"type": "record", "name": f"R{next(_names)}", "fields": fields}
    return node | {part: avro_schema(schema[part]) for part in ("items", "values") if part in schema}


def avro_value(schema, value):
    match schema["type"]:
        case _ if value is None:
            return None
        case "struct":
            return {each["field"]: avro_value(each, value.get(each["field"])) for each in schema["fields"]}
        case "array":
            return [avro_value(schema["items"], each) for each in value]
        case "map":
            return {key: avro_value(schema["values"], each) for key, each in value.items()}
        case "bytes" if schema.get("name") == DECIMAL:
            unscaled = int.from_bytes(b64decode(value), "big", signed=True)
            return Decimal(unscaled).scaleb(-int(schema["parameters"]["scale"]))
        case "bytes":
            return b64decode(value)
        case "double":
            return float(value)
    return value
