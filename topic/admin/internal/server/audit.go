package server

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/stelelog/stele/topic/admin/internal/api"
)

// target describes for the audit log what a request acts on. It has no keys, values or receipts.
func (o *Op) target(values url.Values, body any) string {
	var parts []string
	for _, p := range o.Params {
		switch {
		case !values.Has(p.Name):
		case p.private:
			parts = append(parts, p.Name+"=(hidden)")
		default:
			parts = append(parts, fmt.Sprintf("%s=%.255s", p.Name, values.Get(p.Name)))
		}
	}

	switch body := body.(type) {
	case *api.WriteRequest:
		topics := map[string]bool{}
		for _, r := range body.Records {
			topics[r.Topic] = true
		}
		parts = append(parts, fmt.Sprintf("topics=%.255s", strings.Join(slices.Sorted(maps.Keys(topics)), ",")))
	case *api.CreateRequest, *api.KeepRequest, *api.ResizeRequest, *api.RestoreRequest:
		text, _ := json.Marshal(body) // these types always encode
		parts = append(parts, fmt.Sprintf("%.1024s", text))
	}
	return strings.Join(parts, " ")
}

// outcomeFields omits an error's text, in which Config.Validate may quote a record.
func outcomeFields(err error) []zap.Field {
	if err == nil {
		return []zap.Field{zap.String("outcome", "ok")}
	}
	e := ErrorOf(err)
	return []zap.Field{zap.String("outcome", e.Outcome), zap.String("code", e.Code)}
}
