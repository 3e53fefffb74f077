//go:build integration

package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHealthExitStatus(t *testing.T) {
	for problems, want := range map[string]int{
		``:                       0,
		`{"severity":"warning"}`: 8,
		`{"severity":"warning"},{"severity":"critical"}`:                 9,
		`{"severity":"warning"},{"severity":"critical","accepted":true}`: 8,
		`{"severity":"critical","accepted":true,"title":"problems"}`:     0,
	} {
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprintf(w, `{"problems":[%s]}`, problems)
		}))
		t.Cleanup(node.Close)
		for _, format := range []string{"-json=false", "-json"} {
			code, out, errs := runHere(t.Context(), nil, "health", format, "-http", node.URL)
			require.Equal(t, want, code, errs)
			require.Contains(t, out, map[int]string{0: "problems", 8: "warning", 9: "critical"}[want])
		}
	}
}
