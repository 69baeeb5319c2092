// Command openapi3 converts the description of the API from OpenAPI 2.0, which grpc-gateway
// generates, to OpenAPI 3.0. It reads JSON from stdin, and writes JSON to stdout. It fails if the
// result is not valid.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"

	"github.com/getkin/kin-openapi/openapi2"
	"github.com/getkin/kin-openapi/openapi2conv"
)

func main() {
	if err := convert(os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "openapi3:", err)
		os.Exit(1)
	}
}

func convert(in io.Reader, out io.Writer) error {
	var v2 openapi2.T
	if err := json.NewDecoder(in).Decode(&v2); err != nil {
		return fmt.Errorf("read: %w", err)
	}
	v3, err := openapi2conv.ToV3(&v2)
	if err != nil {
		return fmt.Errorf("convert: %w", err)
	}
	if err := v3.Validate(context.Background()); err != nil {
		return fmt.Errorf("validate: %w", err)
	}
	encoder := json.NewEncoder(out)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	return encoder.Encode(v3)
}
