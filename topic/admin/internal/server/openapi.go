package server

import (
	"cmp"
	"encoding"
	"encoding/json"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/topic/admin/internal/api"
)

// An object is a JSON object of the OpenAPI description.
type object = map[string]any

const apiAbout = "The API of package topic/admin, relative to the prefix at which it is mounted. x-access is the level that an " +
	"operation requires: describe, read or change. Unknown and repeated parameters are refused, and so are empty ones in a " +
	"request that changes anything. Responses may gain fields, and errors new codes. See docs/monitoring.md."

// OpenAPI returns the API's description in OpenAPI 3.1.
func OpenAPI() []byte {
	named := schemas{}
	paths := map[string]object{}
	failure := object{"description": "An error.", "content": content("", named.of(reflect.TypeFor[api.AnswerError]()))}
	for _, o := range Operations() {
		if paths[o.Path()] == nil {
			paths[o.Path()] = object{}
		}
		paths[o.Path()][strings.ToLower(o.Method())] = named.operation(o)
	}

	var codes []string
	for _, c := range errorClasses {
		codes = append(codes, c.code)
	}
	fields := named["AnswerError"]["properties"].(object)
	fields["code"] = object{"type": "string", "examples": codes}
	fields["outcome"] = object{
		"type": "string",
		"enum": []string{"retry", "refused", "unknown"},
	}

	timeout := object{
		"name":        "timeout",
		"in":          "query",
		"description": "how long to wait for other nodes, up to 5m",
		"schema":      object{"type": "string", "default": defaultTimeout.String()},
	}

	text, _ := json.MarshalIndent(object{ // maps and strings always encode
		"openapi":  "3.1.0",
		"info":     object{"title": "Stele admin API", "version": "1", "description": apiAbout},
		"security": []object{{"token": []string{}}},
		"paths":    paths,
		"components": object{
			"schemas":         named,
			"responses":       object{"Error": failure},
			"parameters":      object{"timeout": timeout},
			"securitySchemes": object{"token": object{"type": "http", "scheme": "bearer"}},
		},
	}, "", " ")
	return append(text, '\n')
}

func content(media string, schema object) object {
	return object{cmp.Or(media, "application/json"): object{"schema": schema}}
}

// schemas holds the schemas of structs, by name.
type schemas map[string]object

func (s schemas) operation(o *Op) object {
	success := object{"description": "Success."}
	if o.Result != nil {
		success["content"] = content(o.Produces, s.of(o.Result))
	} else if o.Produces != "" {
		success["content"] = content(o.Produces, object{})
	}

	params := []object{}
	for _, p := range o.Params {
		param := object{
			"name":        p.Name,
			"in":          "query",
			"description": strings.ReplaceAll(p.Help, "`", ""),
			"schema":      object{"type": p.Kind()},
		}
		if p.Kind() == "integer" {
			param["schema"] = object{"type": "integer", "format": "int64", "minimum": 0, "maximum": p.Max}
		}
		if p.InPath {
			param["in"] = "path"
		}
		if p.Required {
			param["required"] = true
		}
		params = append(params, param)
	}
	if o.plain == nil {
		params = append(params, object{"$ref": "#/components/parameters/timeout"})
	}

	op := object{
		"operationId": o.Name,
		"summary":     o.Summary,
		"x-access":    o.Access.String(),
		"parameters":  params,
		"responses":   object{strconv.Itoa(o.Status): success, "default": object{"$ref": "#/components/responses/Error"}},
	}
	if o.About != "" {
		op["description"] = strings.ReplaceAll(o.About, "\n", " ")
	}
	if isProbe(o.Path()) {
		op["security"] = []object{}
	}
	if o.Consumes != "" {
		op["requestBody"] = object{"content": content(o.Consumes, object{})}
	} else if o.Body != nil {
		op["requestBody"] = object{"content": content("", s.of(o.Body))}
	}
	return op
}

// Kind returns the JSON type of a parameter: boolean, integer, number or string.
func (p *Param) Kind() string {
	switch k := p.Type.Kind(); {
	case k == reflect.Bool:
		return "boolean"
	case k == reflect.Float64:
		return "number"
	case k >= reflect.Int && k <= reflect.Uint64 && p.Type != reflect.TypeFor[time.Duration]() && p.Type != reflect.TypeFor[Bytes]():
		return "integer"
	}
	return "string"
}

// of returns the schema of a type as package json encodes it.
func (s schemas) of(t reflect.Type) object {
	switch k := t.Kind(); {
	case k == reflect.Pointer:
		return object{"anyOf": []object{s.of(t.Elem()), {"type": "null"}}}
	case t == reflect.TypeFor[api.TextValue]():
		return s.of(reflect.TypeFor[*string]())
	case t == reflect.TypeFor[time.Time]():
		return object{"type": "string", "format": "date-time"}
	case k == reflect.String, t.Implements(reflect.TypeFor[encoding.TextMarshaler]()):
		return object{"type": "string"}
	case t == reflect.TypeFor[[]byte]():
		return object{"type": "string", "contentEncoding": "base64"}
	case k == reflect.Bool:
		return object{"type": "boolean"}
	case k == reflect.Float64:
		return object{"type": "number", "format": "double"}
	case k == reflect.Slice:
		return object{"type": "array", "items": s.of(t.Elem())}
	case k != reflect.Struct:
		return object{"type": "integer", "format": "int64"} // generators take a plain one for 32 bits with a sign
	}

	name := t.Name()
	if generic, argument, ok := strings.Cut(name, "["); ok {
		name = strings.TrimSuffix(argument[strings.LastIndex(argument, ".")+1:], "]") + generic
	}

	if name = strings.ToUpper(name[:1]) + name[1:]; s[name] == nil {
		fields := object{}
		s[name] = object{"type": "object", "properties": fields}
		for _, f := range reflect.VisibleFields(t) {
			field, options, _ := strings.Cut(f.Tag.Get("json"), ",")
			if f.Type.Kind() == reflect.Pointer && options == "omitempty" {
				f.Type = f.Type.Elem()
			}
			if field != "" {
				fields[field] = s.of(f.Type)
			}
		}
	}
	return object{"$ref": "#/components/schemas/" + name}
}
