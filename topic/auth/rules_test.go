package auth_test

import (
	"context"
	"fmt"
	"log"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/auth"
)

func ExampleParseRules() {
	rules, err := auth.ParseRules(`
		api     emails               write
		mailer  queue:emails/sender  read
	`)
	if err != nil {
		log.Fatal(err)
	}
	for _, op := range []auth.Operation{auth.Read, auth.Delete} {
		fmt.Println(op, rules.Authorize(context.Background(), auth.Access{User: "mailer", Operation: op, Topic: "emails", Queue: "sender"}))
	}
	// Output:
	// read true
	// delete false
}

func TestRules(t *testing.T) {
	rules, err := auth.ParseRules("# users names operations\r\n" + `
		api,cron  orders,emails        write   # a comment
		mailer    queue:emails/sender  read
		pool      queue:jobs*          read
		billing   billing.*            all
		viewer    topic:*,group:g      read
		keeper    store:s,producer:p   write
		*         public               read
		backup    *                    read
		ops       *                    all,manage`)
	require.NoError(t, err)
	type a = auth.Access
	for i, c := range []struct {
		user   string
		op     auth.Operation
		on     a
		allows bool
	}{
		{"api", auth.Write, a{Topic: "orders"}, true},
		{"cron", auth.Describe, a{Topic: "emails"}, true},
		{"api", auth.Read, a{Topic: "orders"}, false},
		{"api", auth.Write, a{Topic: "orders2"}, false},
		{"api", auth.Describe, a{}, false},
		{"mailer", auth.Read, a{Topic: "emails", Queue: "sender"}, true},
		{"mailer", auth.Describe, a{Topic: "emails"}, true},
		{"mailer", auth.Describe, a{Topic: "emails2"}, false},
		{"mailer", auth.Read, a{Topic: "emails"}, false},
		{"mailer", auth.Read, a{Topic: "emails", Queue: "audit"}, false},
		{"mailer", auth.Read, a{Group: "emails/sender"}, false},
		{"pool", auth.Read, a{Topic: "jobs1", Queue: "q"}, true},
		{"pool", auth.Describe, a{Topic: "jobs1"}, true},
		{"pool", auth.Read, a{Topic: "jobs1"}, false},
		{"billing", auth.Delete, a{Topic: "billing.a", Queue: "q"}, true},
		{"billing", auth.Read, a{Group: "billing.a"}, true},
		{"billing", auth.Create, a{Store: "billing.a"}, true},
		{"billing", auth.Write, a{Producer: "billing.a"}, true},
		{"billing", auth.Read, a{Topic: "orders", Queue: "billing.a"}, false},
		{"billing", auth.Manage, a{}, false},
		{"viewer", auth.Read, a{Topic: "x"}, true},
		{"viewer", auth.Read, a{Group: "g"}, true},
		{"viewer", auth.Read, a{Store: "g"}, false},
		{"viewer", auth.Read, a{}, false},
		{"keeper", auth.Write, a{Store: "s"}, true},
		{"keeper", auth.Write, a{Producer: "p"}, true},
		{"keeper", auth.Write, a{Topic: "s"}, false},
		{"", auth.Read, a{Topic: "public"}, true},
		{"stranger", auth.Describe, a{Topic: "orders"}, false},
		{"backup", auth.Read, a{}, true},
		{"backup", auth.Manage, a{}, false},
		{"ops", auth.Manage, a{}, true},
	} {
		c.on.User, c.on.Operation = c.user, c.op
		require.Equal(t, c.allows, rules.Authorize(t.Context(), c.on), "%d: %+v", i, c.on)
		require.False(t, new(auth.Rules).Authorize(t.Context(), c.on))
	}
}

func TestInvalidRules(t *testing.T) {
	for line, value := range map[string]string{
		"api orders": "api orders", "api a, b read": "api a, b read", "api orders wirte": "wirte", "api orders read,": "",
		"api orders manage": "orders", "api a*b read": "a*b", "api ,a read": "", "api table:a read": "table:a",
		"api queue:a read": "queue:a", "api* a read": "api*", "api topic: read": "topic:",
		"api queue:a/ read": "queue:a/", "api queue:/q read": "queue:/q",
	} {
		_, err := auth.ParseRules("\na b read\n" + line)
		var bad *auth.RuleError
		require.ErrorAs(t, err, &bad, line)
		require.ErrorIs(t, err, raftlog.ErrRefused)
		require.Equal(t, 3, bad.Line)
		require.Equal(t, value, bad.Value)
	}
}
