package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
	"github.com/stelelog/stele/topic/kv"
)

func runKV(ctx context.Context, args []string, con console) error {
	steps := slices.DeleteFunc(generated("kv"), func(c command) bool { return c.name == "delete" })
	return runSteps(ctx, args, con, "kv", append(steps,
		command{"put", "-store NAME -key KEY -value V|-stdin", "set the value of a key", runPutKey},
		command{"delete", "-store NAME -key KEY|-prefix TEXT", "delete a key, or those that begin with a prefix", runDeleteKeys},
	))
}

const putKeyAbout = `
Put sets the value of a key in a store that exists, and replaces its TTL. With
-stdin the value is all of standard input, including a final line feed.
`

func runPutKey(ctx context.Context, args []string, con console) error {
	f := newFlags("kv put", putKeyAbout, con)
	given := f.params(operation("putKey"))
	text := f.String("value", "", "the `value`")
	stdin := f.Bool("stdin", false, "read the value from standard input")
	f.destructive()

	return f.ask(args, func() string {
		if *stdin == f.given("value") {
			return "want either -value or -stdin"
		}
		return cmp.Or(missing("-store", given().Get("store") == ""), missing("-key", given().Get("key") == ""))
	}, func(c *client.Client) error {
		value := []byte(*text)
		if *stdin {
			var err error
			if value, err = io.ReadAll(io.LimitReader(con.in, kv.MaxValueSize+1)); err != nil {
				return err
			}
		}
		if len(value) > kv.MaxValueSize {
			return fmt.Errorf("the value has more than %d bytes", kv.MaxValueSize)
		}

		query := given()
		path := "/kv/" + url.PathEscape(query.Get("store")) + "/entry"
		query.Del("store")
		var put struct {
			api.PutKey
			api.WithEffect
		}
		if err := f.change(ctx, c, http.MethodPut, path, query, value, &put); err != nil {
			return err
		}
		return f.show(put, "stored at revision %d\n", put.Revision)
	})
}

// runDeleteKeys runs the operation for one key or that for a prefix.
func runDeleteKeys(ctx context.Context, args []string, con console) error {
	one := operation("deleteKey")
	many := operation("deleteKeys")
	f := newFlags("kv delete", "Delete removes one key, or those that begin with a prefix.\n"+strings.TrimSpace(many.About), con)
	f.params(one)
	f.String("prefix", "", "delete the keys that begin with this `text`")
	f.destructive()
	clientFlags(f)
	if err := f.parse(args, false); err != nil {
		return err
	}
	if con.json != nil {
		*con.json = f.json()
	}

	switch {
	case f.given("key") == f.given("prefix"):
		return cmdline.Usagef("want either -key or -prefix")
	case f.given("key"):
		return runOp(ctx, one, args, con)
	}
	return runOp(ctx, many, args, con)
}
