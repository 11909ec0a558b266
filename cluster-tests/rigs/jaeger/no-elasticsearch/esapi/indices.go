// Package esapi is a stub for the Elasticsearch calls that create index templates.
package esapi

import (
	"errors"
	"io"
	"net/http"
)

type Indices struct{}

func (*Indices) PutIndexTemplate(string, io.Reader) (*http.Response, error) {
	return nil, errors.New("built without Elasticsearch")
}
