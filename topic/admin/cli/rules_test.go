//go:build integration

package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRulesCommand(t *testing.T) {
	const good = "# rights\r\nmailer  queue:emails/sender read\r\nreport orders,store:config view\narchiver * backup\n"
	for _, c := range []struct {
		file, args string
		code       int
		says       string
	}{
		{good, "check", 0, "no mistakes"},
		{good, "check -json", 0, "[]"},
		{good + "User:api emails/sender read", "check", 1, `line 5 has "User:api"`},
		{good + "User:api emails/sender read", "check -json", 1, `{"line":5,"value":"emails/sender","want":"queue:TOPIC/QUEUE`},
		{good + "api emails raed", "check", 1, "a node does not load it"},
		{" ", "check", 2, "is empty"},
		{good, "can -user mailer -operation read -topic emails -queue sender", 0, "yes, by line 2: mailer queue:emails/sender read"},
		{good, "can -user mailer -operation read -topic emails", 1, "no rule allows it"},
		{good, "can -user report -operation view -topic orders -queue q -json", 0, `{"allowed":true,"line":3`},
		{good, "can -user report -operation read -topic orders -queue q -json", 1, `{"allowed":false}`},
		{good, "can -user report -operation view -topic _stele.kv.config", 0, "line 3"},
		{good, "can -user archiver -operation backup", 0, "line 4"},
		{good + "api a;b write", "can -user api -operation write -topic a", 1, "finds mistakes"},
		{good, "can -operation read", 2, "-user is missing"},
		{good, "can -user u -operation all", 2, "want one of"},
		{good, "can -user u -operation read -topic a -group g", 2, "only one"},
		{good, "can -user u -operation read -topic emails/sender", 2, "-queue"},
	} {
		path := filepath.Join(t.TempDir(), "rules")
		require.NoError(t, os.WriteFile(path, []byte(c.file), 0o600))
		code, out, errs := runHere(t.Context(), nil, append(strings.Fields("rules "+c.args), "-rules-file", path)...)
		require.Equal(t, c.code, code, "%s: %s", c.args, errs)
		require.Contains(t, out+errs, c.says, c.args)
	}
}
