package console

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/stelelog/stele/internal/text/units"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/server"
)

// was starts the name of the hidden field with the value that a form showed for a setting. A
// setting that still has it is not sent, so it stays as it is, whoever has changed it meanwhile.
const was = "was."

// settingsOf returns the values that a result has for the parameters of o, as people write them.
// A field of the result has the name of its parameter, in snake case.
func settingsOf(o *server.Op, result any) map[string]string {
	var fields map[string]json.RawMessage
	text, _ := json.Marshal(result) // results always encode
	if json.Unmarshal(text, &fields) != nil {
		return nil
	}

	settings := map[string]string{}
	for _, p := range o.Params {
		field, ok := fields[strings.ReplaceAll(p.Name, "-", "_")]
		if !ok || p.InPath {
			continue
		}

		var value string
		if json.Unmarshal(field, &value) != nil { // a number or boolean
			value = string(field)
		}
		switch n, err := strconv.ParseInt(value, 10, 64); {
		case p.Type == reflect.TypeFor[time.Duration]():
			value = duration(value)
		case p.Type == reflect.TypeFor[server.Bytes]() && err == nil:
			value = units.FormatBytes(n)
		}
		settings[p.Name] = value
	}
	return settings
}

// settingsText lists settings in the order of the parameters of o.
func settingsText(o *server.Op, settings map[string]string) string {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	for _, p := range o.Params {
		if value, ok := settings[p.Name]; ok {
			fmt.Fprintf(w, "%s\t%s\n", p.Name, api.Printable(value))
		}
	}
	_ = w.Flush() // a Builder does not fail
	return text.String()
}
