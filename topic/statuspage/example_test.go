package statuspage_test

import (
	"context"
	"log"
	"net/http"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/statuspage"
)

func ExampleHandler() {
	ctx := context.Background()
	node, err := stele.Open(ctx, stele.Config{Dir: "data"})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(ctx)

	mux := http.NewServeMux()
	mux.Handle("/debug/stele", statuspage.Handler(node))
	log.Print(http.ListenAndServe("127.0.0.1:8080", mux))
}
