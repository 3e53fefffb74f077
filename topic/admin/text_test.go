package admin_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// jsonWrites are the requests that write a record of the topic t from JSON. The verb stands for its value.
var jsonWrites = []string{
	`POST /topics/t/put {"key":"k","value":%s}`,
	`POST /topics/t/records?input=json {"key":"k","value":%s}`,
	`POST /transactions {"wait":true,"records":[{"topic":"t","key":"k","value":%s}]}`,
	`POST /ingress {"wait":true,"records":[{"topic":"t","key":"k","value":%s}]}`,
}

func TestEveryRouteRefusesJSONThatItWouldChange(t *testing.T) {
	large := fmt.Sprintf("\"%70000s\xfc\"", "")

	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		for _, request := range jsonWrites {
			for _, value := range []string{"\"M\xfcller\"", large, `"M\udcfcller"`, `"\uD83D"`, `"\ud83d\ud83d"`, `"\\\ud83d."`} {
				status, body := h.do(fmt.Sprintf(request, value), bearer)
				require.Equal(h, 400, status, "%s with %.20q: %s", request, value, body)
				require.Contains(h, body, "UTF-8")
			}
		}
		require.Empty(h, h.Read("t"))
	})
}

func TestEveryRouteStoresAValueAsItIsGiven(t *testing.T) {
	values := map[string][]byte{
		`null`:           nil,
		`""`:             {},
		`"null"`:         []byte("null"),
		`"Müller"`:       []byte("Müller"),
		"\"\ufffd\"":     []byte("\ufffd"),
		`"\ufffd"`:       []byte("\ufffd"),
		`"\ud83d\uDE00"`: []byte("😀"),
		`"C:\\ud83d"`:    []byte(`C:\ud83d`),
	}

	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		for _, request := range jsonWrites {
			for value, want := range values {
				h.succeeds(fmt.Sprintf(request, value))
				records := h.Read("t")
				require.Equal(h, want, records[len(records)-1].Value, "%s with %s", request, value)
			}
		}
	})
}

// Many encoders omit an empty string, and that must not delete its key.
func TestATransactionTakesAMissingValueAsEmpty(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		h.succeeds(`POST /transactions {"wait":true,"records":[{"topic":"t","key":"k"}]}`)
		require.Equal(h, []byte{}, h.Read("t")[0].Value)

		status, body := h.do(`POST /transactions {"records":[{"topic":"t","value":7}]}`, bearer)
		require.Equal(h, 400, status, body)
	})
}
