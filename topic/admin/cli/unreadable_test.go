//go:build integration

package cli

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/command/cmdline"
)

func TestAChangeSucceedsAlthoughItsResponseIsUnreadable(t *testing.T) {
	for _, c := range []struct {
		command, response string
		code              int
	}{
		{"kv delete -store s -prefix a", `{"deleted":[]}`, cmdline.ExitOK},
		{"kv delete -store s -prefix a", `{"effect":[]}`, cmdline.ExitOK},
		{"kv get -store s -key a", `[]`, cmdline.ExitFailed},
	} {
		addr, _ := fake(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, c.response) })
		code, _, errs := runHere(t.Context(), strings.NewReader(""), strings.Fields(c.command+" -http "+addr)...)
		require.Equal(t, c.code, code, errs)
		require.Equal(t, code == cmdline.ExitOK, strings.Contains(errs, "the change was made"), errs)
	}
}
