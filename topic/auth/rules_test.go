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
		ops       *                    all,manage
		report    orders               view
		archiver  *                    backup
		shop-*    sales                mirror
		till      sales                mirror,view`)
	require.NoError(t, err)
	require.Empty(t, rules.Mistakes())
	require.Equal(t, 4, rules.Line(auth.Access{User: "mailer", Operation: auth.Describe, Topic: "emails"}))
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
		{"report", auth.Read, a{Topic: "orders", Queue: "q", ViewOnly: true}, true},
		{"report", auth.Read, a{Topic: "orders", Queue: "q"}, false},
		{"report", auth.Describe, a{Topic: "orders"}, true},
		{"report", auth.Write, a{Topic: "orders", ViewOnly: true}, false},
		{"report", auth.Read, a{Topic: "emails", ViewOnly: true}, false},
		{"viewer", auth.Read, a{Topic: "x", ViewOnly: true}, true},
		{"archiver", auth.Read, a{}, true},
		{"archiver", auth.Read, a{Store: "s", ViewOnly: true}, true},
		{"archiver", auth.Read, a{Topic: "orders", Queue: "q"}, false},
		{"archiver", auth.Read, a{Group: "g"}, false},
		{"shop-1", auth.Write, a{Topic: "sales", MirrorOnly: true}, true},
		{"shop-1", auth.Write, a{Topic: "sales"}, false},
		{"shop-1", auth.Describe, a{Topic: "sales"}, false},
		{"shop-1", auth.Delete, a{Topic: "sales", MirrorOnly: true}, false},
		{"shop-1", auth.Write, a{Topic: "orders", MirrorOnly: true}, false},
		{"shop", auth.Write, a{Topic: "sales", MirrorOnly: true}, false},
		{"till", auth.Describe, a{Topic: "sales"}, true},
		{"report", auth.Write, a{Topic: "orders", MirrorOnly: true}, false},
		{"api", auth.Write, a{Topic: "orders", MirrorOnly: true}, true},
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
		"api queue:a read": "queue:a", "a*i a read": "a*i", "api topic: read": "topic:",
		"api orders backup": "orders", "api queue:a/ read": "queue:a/", "api queue:/q read": "queue:/q",
	} {
		_, err := auth.ParseRules("\na b read\n" + line)
		var bad *auth.RuleError
		require.ErrorAs(t, err, &bad, line)
		require.ErrorIs(t, err, raftlog.ErrRefused)
		require.Equal(t, 3, bad.Line)
		require.Equal(t, value, bad.Value)
	}
}

func TestMistakes(t *testing.T) {
	for line, want := range map[string]string{
		"u emails/sender read": "queue:TOPIC/QUEUE", "u topic:emails/* read": "queue:TOPIC/QUEUE", "u queue:a/b/c read": "queue:TOPIC/QUEUE",
		"u _stele.kv.config read": "store:NAME", "u store:_stele.lease.* read": "store:NAME", "u _stele.* read": "store:NAME",
		`u "orders" read`: "quotes", `'u' orders read`: "quotes", `u group:"g" read`: "quotes",
		"u a;b read": "commas", "u;v a read": "commas", "u [a] read": "commas",
		"User:api a read": "without User:", "@members a read": "members",
		"api: orders write": "without a colon", "//api a read": "comment", "api\u200b a read": "invisible",
		"u .* read": "regular expression", "u order? read": "A-Z", "u store:kv/config read": "A-Z", "u topic:+coord read": "A-Z",
		"u queue:a/b write": "on a queue", "u group:g create": "on a group", "u producer:p read": "on a producer",
		"u store:s mirror": "on a store",
	} {
		rules, err := auth.ParseRules("\na b read\n" + line)
		require.NoError(t, err, "release 0.4.0 loads %s", line)
		require.Len(t, rules.Mistakes(), 1, line)
		require.Equal(t, 3, rules.Mistakes()[0].Line, line)
		require.Contains(t, rules.Mistakes()[0].Allowed, want, line)
	}
	rules, err := auth.ParseRules(`
		ann@example.com,cn=bob  group:team/a,_*,topic:_schemas  read
		u  queue:a/*,queue:a/b*,queue:*,producer:p              read,write
		u  producer:p,group:g                                   all`)
	require.NoError(t, err)
	require.Empty(t, rules.Mistakes())
}

func TestNoneTakesAllRightsFromAUser(t *testing.T) {
	rules, err := auth.ParseRules("shop-13 * none\nshop-*,shop-13 sales write")
	require.NoError(t, err)
	for user, want := range map[string]bool{"shop-1": true, "shop-13": false, "shop-130": true} {
		require.Equal(t, want, rules.Authorize(t.Context(), auth.Access{User: user, Operation: auth.Write, Topic: "sales"}), user)
	}

	for _, line := range []string{"shop-13 sales none", "shop-* * none", "shop-13 * none,read"} {
		_, err := auth.ParseRules(line)
		require.ErrorAs(t, err, new(*auth.RuleError), line)
	}
}
